package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// JournalCondition returns the state, the end and the followers of this site's journal.
func (st *Status) JournalCondition() host.JournalCondition {
	st.mu.Lock()
	own := st.openCopy
	condition := host.JournalCondition{State: string(st.state), Cause: st.err}
	st.mu.Unlock()
	if own != nil {
		condition.Head = own.Applier.Marks().Logged
	}
	condition.Followers = st.dir.Service.Followers.Of(st.dir.ID)
	return condition
}

// Query is Describe after refreshing the journal's size.
func (st *Status) Query(ctx context.Context) (api.Status, error) {
	own := st.Copy()
	if own != nil {
		if _, err := own.Journal.State(ctx); err != nil && !errors.Is(err, bus.ErrNotFound) { // the journal may be being recreated
			return api.Status{}, err
		}
	}
	s := st.Describe()
	s.Empty = own != nil && own.isEmpty(s)
	return s, nil
}

// WithProgress returns job, which is the running one, with the progress and state that only this process has.
func (st *Status) WithProgress(job api.Job) api.Job {
	settings := st.dir.Settings()
	progress := st.Jobs.Meter.Load()
	done, size := progress.Extent()
	job.End = max(size, 1)
	job.Bandwidth = settings.SyncRate
	job.Cur = min(done, job.End-1)
	switch {
	case job.State == events.JobIsFinalizing:
	case settings.Paused:
		job.State = events.JobIsPaused
	case job.Type != events.JobVerify && (progress == nil || st.IsHalted()):
		job.State = events.JobIsCreated
	}
	return job
}

// Describe returns the directory's status, based on one reading of its marks.
func (st *Status) Describe() api.Status {
	s := st.describe()
	s.Hindrance = st.hindrance(s)
	return s
}

// describe is Describe without the hindrance, which is derived from its result.
func (st *Status) describe() api.Status {
	s := st.dir.Status(events.Slave)
	if job := st.Jobs.latest.Load(); job != nil && job.Type != "" && job.Ending == "" {
		s.Jobs = []api.Job{st.WithProgress(*job)}
	}
	if st.dir.Retention != nil {
		s.Retention = st.dir.Retention(st.dir.ID)
	}

	full := st.Shortage()
	st.mu.Lock()
	own := st.openCopy
	s.State = string(st.retry.shown(st.state, time.Now()))
	s.Progress = st.progress.progress(time.Now())
	s.Failures = st.counts.failures
	s.Recoveries = st.counts.recoveries
	if st.err != nil {
		s.SetError(st.err)
	}
	st.describeHalt(&s)
	s.Broken = s.State == string(Errored) && errors.As(st.err, new(BrokenError))
	s.FullDisk = diskspace.FullDisk(full)
	if full != nil && s.Error == "" {
		s.Error = cmp.Or(s.FullDisk, "the journal at this site is full: following waits until it can be trimmed")
	}
	primary := st.Primary.snapshot()
	s.Primary = primary.primary()
	s.Owner = s.Primary
	if own == nil && st.outgoing != nil { // a resync replaces a copy that has failed
		s.Lag = st.lag(&primary, *st.outgoing, nil, time.Now())
	}
	st.describeEnd(&s)
	st.mu.Unlock()
	if own == nil {
		return s
	}

	// The copy is read without mu.
	own.Describe(&s)
	s.Jobs = append(s.Jobs, host.Jobs{Catalog: own.Catalog()}.Open()...)
	s.Tag = s.Applied.Position.Tag()
	s.Unpromotable = !own.Store.Complete() || st.dir.followsOwnSite()
	applied := s.Applied
	tag := own.Store.Tag()
	resyncDue := st.dir.ResyncDue(own.Store)
	if !own.Store.Complete() { // an incomplete copy has no position
		applied = events.Mark{}
		if s.State == string(Replaying) {
			s.State = string(Syncing)
		}
	}
	received := st.receivedBytes()

	st.mu.Lock()
	defer st.mu.Unlock()
	primary = st.Primary.snapshot()
	lag := st.lag(&primary, applied, tag, time.Now())
	s.Lag = st.catchUp.annotate(lag, time.Now())
	s.Arrived = min(received-min(applied.Bytes, received), s.Lag.Bytes)
	if s.Lag.Entries > 0 && st.journalFeed != nil { // what waits here, for a delay or the disk, does not wait for the link
		s.Lag.Capped = st.journalFeed.CapHoldsBack(s.Lag.Bytes - s.Arrived)
		s.Lag.LinkFull = st.journalFeed.LinkHoldsBack(s.Lag.Bytes - s.Arrived)
	}
	ahead := sourceAhead(&primary, &st.blockage, own.promotable(full != nil), tag, resyncDue)
	s.Ahead = &ahead
	s.Successor = primary.successor(tag)
	if s.Primary == "" {
		s.LastPrimary = st.lastPrimary(&primary, tag)
		s.Demoted = tag != nil && tag.Reason == events.TagDemoted
	}
	if s.Demoted && st.blockage.split == nil && len(st.dir.Peers()) > 1 {
		s.Ahead.Known = false // the heads of another replica do not tell whether a third site has become primary
	}
	s.Now = events.InstantOf(time.Now()) // not before the last contact
	st.describeProblems(&primary, &s)
	st.describeEnd(&s)
	return s
}

// describeProblems overrides the state for a split brain, a stall or an outage, and adds the cause. The caller holds
// mu.
func (st *Status) describeProblems(h *primaryState, s *api.Status) {
	s.Split = st.blockage.split
	if s.Split != nil && (s.State == string(Stopped) || s.State == string(Errored)) {
		s.State = string(SplitBrain) // until an attempt finds otherwise
		s.Error = host.SplitSummary(s.Split)
	}
	unreached := len(siteErrors(st.err)) > 0 && !errors.As(st.err, new(*SplitError))
	if s.Split != nil && (st.paused || unreached) {
		s.Split = overview.SparingUse(s.Split.WithSilentPeer())
	}

	lacksHead := !h.seen() || h.headStale()
	if s.State == string(Replaying) && lacksHead && s.Lag.SilentFor == 0 {
		s.State = string(Stopped) // the lag is unknown until a head arrives, within a second
	}
	if s.State == string(Replaying) && (st.raised.stalled || s.Lag.SilentFor > 0) {
		s.State = overview.Stalled
	}
	st.describeOutage(h, s)

	switch {
	case s.Error != "":
	case st.duplicated.Load():
		s.SetError(followers.DuplicateError(st.dir.Service.Followers.Self()))
	case s.State == overview.Stalled:
		s.SetError(fmt.Errorf("it lags by %d entries, and nothing is applied", s.Lag.Entries))
	}
}

// describeHalt shows that the copy is paused or waits for a slot. The caller holds mu.
func (st *Status) describeHalt(s *api.Status) {
	switch {
	case st.paused:
		s.State = string(Stopped)
		s.Progress = nil
		if st.openCopy != nil { // otherwise the error explains why the copy cannot be opened
			s.Error = ""
			s.Diagnosis = nil
		}
	case st.queued:
		s.Place = st.queue.Ahead(st.dir.ID) + 1
		// A retry that got this far has succeeded, so the state and the error of the previous attempt are not shown.
		s.State = string(st.state)
		s.Error = api.QueuedText(s.Place)
	}
}

// Lag returns the copy's lag relative to its primary. An incomplete copy counts as having applied nothing.
func (st *Status) Lag(now time.Time) api.Lag {
	var applied events.Mark
	var tag *events.TagClaimed
	own := st.Copy()
	if own == nil {
		applied = st.Marks().Applied
	} else if own.Store.Complete() {
		applied = st.Marks().Applied
		tag = own.Store.Tag()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if own == nil && st.outgoing != nil {
		applied = *st.outgoing
	}
	h := st.Primary.snapshot()
	return st.lag(&h, applied, tag, now)
}

// idle reports whether polling can stop: the copy has no lag, and a feed wakes the directory when that changes.
func (st *Status) idle() bool {
	h := st.Primary.snapshot()
	return h.keptCurrent() && st.Lag(time.Now()) == api.Lag{}
}

// lag computes the lag of a copy whose last claim is tag. A halted copy receives no heads, so the primary does not count
// as silent. The caller holds mu.
func (st *Status) lag(h *primaryState, applied events.Mark, tag *events.TagClaimed, now time.Time) api.Lag {
	l := h.lagSample(applied).lag(now)
	l.Seconds = max(l.Seconds, secondsSince(h.successor(tag), now))
	if h.divergedAt != 0 { // the positions of two histories do not compare
		l.Seconds = max(l.Seconds, h.now(now).Sub(h.divergedAt.Time()).Seconds())
	}
	// Without a head, as after a take-over, only the copy's last entry bounds its age. That would be a false alarm for an
	// idle directory whose first head is about to arrive.
	noHeadExpected := st.halted() || l.SilentFor > 0
	if h.head == nil && applied.Time != 0 && noHeadExpected {
		l.Seconds = max(l.Seconds, now.Sub(applied.Time.Time()).Seconds())
	}
	if st.halted() {
		l.SilentFor = 0
	}
	return l
}
