package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/bus"
	"tidemark/internal/fault"
	"tidemark/internal/holder"
	"tidemark/internal/nbd"
	"tidemark/internal/overview"
	"tidemark/internal/replica"
	"tidemark/internal/space"
)

func (f *follower) setProgress(m *meter) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.progress = m
}

// handlers answer the requests about the directory's images while its copy is open.
func (f *follower) handlers(own *ownCopy) []api.Handler {
	images := own.Catalog()
	images.ReadOnly = true
	images.Journal = &holder.Journal{Log: own.Journal, Info: api.Journal{Durability: f.service.deps.Durability}, Condition: f.journalState}
	source := own.Source(own.complete)
	source.FullDisk = f.fullDisk
	verify := api.OnLong(api.HolderSubject(f.dir.ID, api.MirrorVerify),
		func(ctx context.Context, r api.VerifyRequest, tell func(api.Progress)) (api.Verified, error) {
			return f.verify(ctx, own, r, tell)
		})
	return slices.Concat(images.Handlers(), images.Refusals(), source.Handlers(), own.Reports().Handlers(), []api.Handler{verify})
}

// journalState says how far this site's copy of the journal has come, and who follows it.
func (f *follower) journalState() holder.Condition {
	f.mu.Lock()
	own := f.own
	now := holder.Condition{State: string(f.state), Cause: f.err}
	f.mu.Unlock()
	if own != nil {
		now.Head = own.Tail.Marks().Logged
	}
	now.Clients = f.service.clients.Of(f.dir.ID)
	return now
}

// status describes the directory, and asks for the size of its journal.
func (f *follower) status(ctx context.Context) (api.Status, error) {
	if own := f.copy(); own != nil {
		if _, err := own.Journal.State(ctx); err != nil && !errors.Is(err, bus.ErrNotFound) { // it may just be begun anew
			return api.Status{}, err
		}
	}
	return f.described(), nil
}

// described describes the directory from one reading of its marks.
func (f *follower) described() api.Status {
	s := f.dir.Status(events.Slave)
	full := f.shortage()
	f.mu.Lock()
	own := f.own
	s.State, s.Progress = string(f.retry.shown(f.state, time.Now())), f.progress.progress(time.Now())
	s.Failures, s.Recoveries = f.tally.failures, f.tally.recoveries
	if f.err != nil {
		s.Error = f.err.Error()
	}
	f.describeHalt(&s)
	if s.FullDisk = space.FullDisk(full); full != nil && s.Error == "" {
		s.Error = cmp.Or(s.FullDisk, "the journal at this site is full: following waits until it can be trimmed")
	}
	s.Primary = f.primary()
	s.Owner = s.Primary
	f.mu.Unlock()
	if own == nil {
		return s
	}
	own.Describe(&s)
	s.Tag = s.Applied.Position.Tag()
	s.Unpromotable = !own.Replica.Complete() || f.service.clients.Peers.CopyOf(f.dir.Name.Pool) != ""
	applied, tag := s.Applied, own.Replica.Tag()
	if !own.Replica.Complete() { // it stands nowhere until then
		applied = events.Mark{}
		if s.State == string(Replaying) {
			s.State = string(Syncing)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	s.Lag = f.caught.lag(f.lag(applied, time.Now()), time.Now())
	ahead := f.ahead(own.received())
	s.Ahead = &ahead
	if s.Primary == "" {
		s.LastPrimary = f.primaryBy(tag)
		s.Demoted = tag != nil && tag.Reason == events.TagDemoted
	}
	f.describeTrouble(&s)
	return s
}

// describeTrouble corrects the state by what is known besides, and says why. It is called under the lock.
func (f *follower) describeTrouble(s *api.Status) {
	if s.Split = f.split; s.Split != nil && (s.State == string(Stopped) || s.State == string(Errored)) {
		s.State = string(SplitBrain) // as long as nobody says otherwise
		s.Error = holder.Summary(s.Split)
	}
	if s.State == string(Replaying) && (!f.heardAtAll() || f.untold()) && s.Lag.Unheard == 0 {
		s.State = string(Stopped) // within a second it is known how far there is to go
	}
	if s.State == string(Replaying) && (f.raised.stalled || s.Lag.Unheard > 0) {
		s.State = overview.Stalled
	}
	f.describeOutage(s)
	switch {
	case s.Error != "":
	case f.twice.Load():
		s.Error = holder.Duplicated(f.service.clients.Self()).Error()
	case s.State == overview.Stalled:
		s.Error = fmt.Sprintf("%d entries behind, and nothing is applied", s.Lag.Entries)
	}
}

// standings describes the directories that this node follows, and how they are to be followed.
func (s *Service) standings() []api.Standing {
	held := s.followers.All()
	all := make([]api.Standing, len(held))
	for i, f := range held {
		settings := s.settings(f.dir.ID)
		all[i] = api.Standing{Status: f.described(), Following: api.Following{
			Delay: settings.Delay.Seconds(), TargetRPO: settings.TargetRPO.Seconds(), Limit: settings.SyncRate,
			Paused: settings.Paused, AutoResync: settings.AutoResync, KeepRemoved: settings.KeepRemoved.Seconds(),
		}}
	}
	return all
}

// Exports returns the images of the directories that this node follows, read-only.
func (s *Service) Exports() nbd.Exports { return holder.Exports[*follower]{Held: s.followers.All} }

// Directory implements [holder.Held].
func (f *follower) Directory() *holder.Directory { return f.dir }

// Served implements [holder.Held]. A copy whose first sync has not ended is not served: it
// is no disk that ever was.
func (f *follower) Served() (*replica.Replica, error) {
	own, err := f.served()
	if err != nil {
		return nil, err
	}
	return own.Replica, nil
}

func (f *follower) served() (*ownCopy, error) {
	own := f.copy()
	switch {
	case own != nil && !own.Replica.Complete():
		err := fault.New(fault.NotReady, "the replica of %s here is not complete yet: its first sync has not ended", f.dir.Name)
		return nil, errors.Join(err, nbd.ErrWithheld)
	case own == nil || !own.complete():
		return nil, fault.New(fault.NotReady, "the replica of %s here is not open yet", f.dir.Name)
	}
	return own, nil
}

// Kept implements [holder.Held].
func (f *follower) Kept() *holder.Conflicts {
	if own := f.copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// Export implements [holder.Held].
func (f *follower) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	f.awaitOpen(ctx)
	own, err := f.served()
	if err != nil {
		return nil, err
	}
	return holder.OpenReadOnly(own.Replica, name, own.Ended(), func() {})
}
