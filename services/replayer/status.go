package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// journalState says how far this site's copy of the journal has come, and who follows it.
func (st *standing) journalState() host.Condition {
	st.mu.Lock()
	own := st.own
	now := host.Condition{State: string(st.state), Cause: st.err}
	st.mu.Unlock()
	if own != nil {
		now.Head = own.Tail.Marks().Logged
	}
	now.Clients = st.dir.Service.Clients.Of(st.dir.ID)
	return now
}

// status describes the directory, and asks for the size of its journal.
func (st *standing) status(ctx context.Context) (api.Status, error) {
	if own := st.copy(); own != nil {
		if _, err := own.Journal.State(ctx); err != nil && !errors.Is(err, bus.ErrNotFound) { // it may just be begun anew
			return api.Status{}, err
		}
	}
	return st.described(), nil
}

// atWork adds to the job that goes on what only this process knows.
func (st *standing) atWork(job api.Job) api.Job {
	settings, progress := st.dir.settings(), st.jobs.progress.Load()
	done, size := progress.extent()
	job.End, job.Bandwidth = max(size, 1), settings.SyncRate
	job.Cur = min(done, job.End-1)
	switch {
	case job.State == events.JobIsFinalizing:
	case settings.Paused:
		job.State = events.JobIsPaused
	case job.Type != events.JobVerify && (progress == nil || st.isHalted()):
		job.State = events.JobIsCreated
	}
	return job
}

// described describes the directory from one reading of its marks.
func (st *standing) described() api.Status {
	s := st.dir.Status(events.Slave)
	if job := st.jobs.shown.Load(); job != nil && job.Type != "" && job.Ending == "" {
		s.Jobs = []api.Job{st.atWork(*job)}
	}
	full := st.shortage()
	st.mu.Lock()
	own := st.own
	s.State, s.Progress = string(st.retry.shown(st.state, time.Now())), st.progress.progress(time.Now())
	s.Failures, s.Recoveries = st.tally.failures, st.tally.recoveries
	if st.err != nil {
		s.Error = st.err.Error()
	}
	st.describeHalt(&s)
	if s.FullDisk = diskspace.FullDisk(full); full != nil && s.Error == "" {
		s.Error = cmp.Or(s.FullDisk, "the journal at this site is full: following waits until it can be trimmed")
	}
	h := st.hearing.snapshot()
	s.Primary = h.primary()
	s.Owner = s.Primary
	st.mu.Unlock()
	if own == nil {
		return s
	}
	own.Describe(&s)
	s.Jobs = append(s.Jobs, host.Jobs{Catalog: own.Catalog()}.Open()...)
	s.Tag = s.Applied.Position.Tag()
	s.Unpromotable = !own.Replica.Complete() || st.dir.followsOwnSite()
	applied, tag := s.Applied, own.Replica.Tag()
	if !own.Replica.Complete() { // it stands nowhere until then
		applied = events.Mark{}
		if s.State == string(Replaying) {
			s.State = string(Syncing)
		}
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	h = st.hearing.snapshot()
	s.Lag = st.caught.lag(st.lag(&h, applied, time.Now()), time.Now())
	ahead := st.ahead(&h, own.received())
	s.Ahead = &ahead
	if s.Primary == "" {
		s.LastPrimary = st.primaryBy(&h, tag)
		s.Demoted = tag != nil && tag.Reason == events.TagDemoted
	}
	st.describeTrouble(&h, &s)
	return s
}

// describeTrouble corrects the state by what is known besides, and says why. It is called under the lock.
func (st *standing) describeTrouble(h *heard, s *api.Status) {
	if s.Split = st.impasse.split; s.Split != nil && (s.State == string(Stopped) || s.State == string(Errored)) {
		s.State = string(SplitBrain) // as long as nobody says otherwise
		s.Error = host.Summary(s.Split)
	}
	if s.State == string(Replaying) && (!h.atAll() || h.untold()) && s.Lag.Unheard == 0 {
		s.State = string(Stopped) // within a second it is known how far there is to go
	}
	if s.State == string(Replaying) && (st.raised.stalled || s.Lag.Unheard > 0) {
		s.State = overview.Stalled
	}
	st.describeOutage(h, s)
	switch {
	case s.Error != "":
	case st.twice.Load():
		s.Error = host.Duplicated(st.dir.Service.Clients.Self()).Error()
	case s.State == overview.Stalled:
		s.Error = fmt.Sprintf("%d entries behind, and nothing is applied", s.Lag.Entries)
	}
}

// describeHalt says of a copy that stands still on purpose why it does. It is called under the lock.
func (st *standing) describeHalt(s *api.Status) {
	switch {
	case st.paused:
		s.State, s.Progress = string(Stopped), nil
		if st.own != nil { // else it says why it cannot be opened
			s.Error = ""
		}
	case st.waits:
		s.Place = st.line.ahead(st.dir.ID) + 1
		s.State, s.Error = string(st.state), api.InLine(s.Place) // a retry that has come so far has succeeded
	}
}

// ahead is how far the source was ahead of what this copy has received, as it was last
// heard: what a forced promotion would lose. It is called under the lock.
func (st *standing) ahead(h *heard, received events.Mark) api.Ahead {
	a := api.Ahead{}
	switch {
	case st.impasse.split != nil:
		a.Entries, a.Bytes, a.Known = st.impasse.split.Theirs.Entries, st.impasse.split.Theirs.Bytes, true
		a.Site, a.Heard = st.impasse.split.Peer, events.InstantOf(st.impasse.splitAt)
	case h.head != nil:
		head := h.head.Logged
		a.Site, a.Heard, a.Known = cmp.Or(h.headFrom(), h.headOf), events.InstantOf(h.lastSaid()), true
		if head.Position > received.Position {
			a.Entries = head.Entries - min(received.Entries, head.Entries)
			a.Bytes = head.Bytes - min(received.Bytes, head.Bytes)
			a.Seconds = max(0, head.Time.Sub(received.Time).Seconds())
		}
	}
	return a
}

// behind is how far the copy is behind its primary. One that is not complete stands nowhere.
func (st *standing) behind(now time.Time) api.Lag {
	var applied events.Mark
	if own := st.copy(); own == nil || own.Replica.Complete() {
		applied = st.marks().Applied
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	h := st.hearing.snapshot()
	return st.lag(&h, applied, now)
}

// settled reports whether the copy is level, and stays so until the directory stirs.
func (st *standing) settled() bool {
	h := st.hearing.snapshot()
	return h.fed() && st.behind(time.Now()) == api.Lag{}
}

// lag is how far the copy is behind. One that stands still on purpose listens to nobody: that it hears
// nothing is no news. It is called under the lock.
func (st *standing) lag(h *heard, applied events.Mark, now time.Time) api.Lag {
	l := h.view(applied).lag(now)
	if st.halted() {
		l.Unheard = 0
	}
	return l
}
