package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/prose"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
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

// Query answers a request for the directory's status. Unlike [Status.Describe], it first asks JetStream for the
// journal's current size, and it also reports whether the copy is empty.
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

// WithProgress completes the stored record of the running first sync, resync or verification. It returns job with its
// progress, its bandwidth limit and its current state, which are not stored.
func (st *Status) WithProgress(job api.Job) api.Job {
	settings := st.dir.Settings()
	progress := st.Jobs.Meter.Load()
	done, size := progress.Extent()
	job.End = max(size, 1)
	job.Bandwidth = settings.SyncRate
	job.Cur = min(done, job.End-1) // a job that still runs never shows as complete
	switch {
	case job.State == events.JobIsFinalizing:
	case settings.Paused:
		job.State = events.JobIsPaused
	case job.Type != events.JobVerify && (progress == nil || st.IsHalted()): // it waits for a source or in the queue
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

// describe builds the replica's status: its state, errors, jobs and lag, and what a forced promotion would lose. It
// leaves out the hindrance, which is derived from this result.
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
		s.Error = prose.Plain(cmp.Or(s.FullDisk, "the journal at this site is full: following waits until it can be trimmed"))
	}
	primary := st.Primary.snapshot()
	s.Primary = primary.primary()
	s.Owner = s.Primary
	if own == nil && st.outgoing != nil { // a resync replaces a copy that has failed
		s.Lag = st.lag(&primary, *st.outgoing, nil, time.Now())
	} else if own == nil {
		s.Lag.Unknown = true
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
	// Only the bytes that have not arrived can be waiting for the link. The others wait for a delay or for the disk.
	if s.Lag.Entries > 0 && st.journalFeed != nil {
		s.Lag.Capped = st.journalFeed.CapHoldsBack(s.Lag.Bytes - s.Arrived)
		s.Lag.LinkFull = st.journalFeed.LinkHoldsBack(s.Lag.Bytes - s.Arrived)
	}
	ahead := sourceAhead(st.dir.Service.Node.Site.Name, &primary, &st.blockage, own.promotable(full != nil), tag, resyncDue)
	s.Ahead = &ahead
	s.Successor = primary.successor(tag)
	if s.Primary == "" {
		s.LastPrimary = st.lastPrimary(&primary, tag)
		s.Demoted = tag != nil && tag.Reason == events.TagDemoted
	}
	if s.Demoted && st.blockage.split == nil && len(st.dir.Peers()) > 1 {
		s.Ahead.Known = false // the heads of another replica do not tell whether a third site has become primary
	}
	// Readers subtract the time of the last contact with the primary from s.Now. So s.Now is set after that time was
	// read, and the difference cannot be negative.
	s.Now = events.InstantOf(time.Now())
	st.describeProblems(&primary, tag, &s)
	st.describeEnd(&s)
	return s
}

// describeProblems corrects the state in s if the replica is in a split brain, is stalled or cannot reach a site, and
// adds the cause as the error. h is the last known state of the primary, and tag is the copy's newest claim, or nil. The
// caller holds mu.
func (st *Status) describeProblems(h *primaryState, tag *events.TagClaimed, s *api.Status) {
	s.Split = st.blockage.split
	if s.Split != nil && (s.State == string(Stopped) || s.State == string(Errored)) {
		s.State = string(SplitBrain) // until an attempt finds otherwise
		s.Error = prose.Plain(host.SplitSummary(s.Split))
	}
	unreached := len(siteErrors(st.err)) > 0 && !errors.As(st.err, new(*SplitError))
	// Without contact, guests may have started at the other site unnoticed. The advice on which side to give up must
	// allow for that.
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
	st.describeOutage(h, tag, s)

	switch {
	case s.Error != "":
	case st.duplicated.Load():
		s.SetError(followers.DuplicateError(st.dir.Service.Followers.Self()))
	case s.State == overview.Stalled:
		s.SetError(fmt.Errorf("it lags by %d entries, and nothing is applied", s.Lag.Entries))
	}
}

// describeHalt shows in s that the copy is paused, or that it waits in the site's queue of first syncs and resyncs. The
// caller holds mu.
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
		s.Error = prose.Plain(api.QueuedText(s.Place))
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

// lag computes how far a copy that has applied up to applied lags its primary, whose last known state is h. tag is the
// copy's newest claim, or nil. A halted (paused, queued or ending) copy does not listen to the primary, so the primary then
// does not count as silent. The caller holds mu.
func (st *Status) lag(h *primaryState, applied events.Mark, tag *events.TagClaimed, now time.Time) api.Lag {
	l := h.lagSample(applied).lag(now)
	l.Seconds = max(l.Seconds, secondsSince(h.successor(tag), now))
	unheardFor, _ := st.unheardThirdSite(h, tag, now)
	l.SilentFor = max(l.SilentFor, unheardFor.Seconds())
	l.Seconds = max(l.Seconds, l.SilentFor)
	// The positions of diverged histories cannot be compared, so the lag is at least the time since they diverged.
	if h.divergedAt != 0 {
		l.Seconds = max(l.Seconds, h.now(now).Sub(h.divergedAt.Time()).Seconds())
	}
	// If the primary has not reported its journal's end (its head), as after a take-over, the lag can only be taken
	// as the age of the copy's last entry. For an idle directory that age is a false alarm, so it is not used while
	// the first head may be about to arrive.
	noHeadExpected := st.halted() || l.SilentFor > 0 || st.raised.stalled
	if h.head == nil && applied.Time != 0 && noHeadExpected {
		l.Seconds = max(l.Seconds, now.Sub(applied.Time.Time()).Seconds())
	}
	if st.halted() {
		l.SilentFor = 0
	}
	l.Unknown = l.Seconds == 0 && l.Entries == 0 && !h.dated()
	return l
}

// Dating returns what the copy knows about the time of its data.
func (st *Status) Dating() store.Dating {
	now := time.Now()
	lag := time.Duration(st.Lag(now).Seconds * float64(time.Second))
	st.mu.Lock()
	defer st.mu.Unlock()
	h := st.Primary.snapshot()
	if st.blockage.split != nil || !h.dated() { // the head of another history says nothing about this one
		return store.Dating{}
	}
	// The lag also counts from the promotion of a successor, whose writes the source's heads do not show.
	contact := h.lastContact()
	d := store.Dating{Head: h.head.Logged.Position, Heard: min(stampOf(contact), events.InstantOf(now.Add(-lag))), Measured: h.seen()}
	if d.Measured { // each uncertainty makes the data older
		d.Offset = now.Sub(h.now(now)) - h.lastSeen().Sub(contact) - h.setBack
	}
	return d
}
