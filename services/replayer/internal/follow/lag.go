package follow

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/config"
)

// lagSample is one sample of the positions of a copy and its primary, which it follows directly or through relays.
type lagSample struct {
	known    bool           // a head of the primary is known
	head     events.Mark    // its logged mark
	headTime events.Instant // the time of that head, by the primary's clock
	seenAt   time.Time      // the same by the local clock; without a head, when following began
	caughtUp time.Time      // when the copy last had all of the primary's entries; may be zero
	applied  events.Mark    // by the copy; zero while it is not complete
	began    time.Time      // when this process began to follow
}

// lag returns how far the copy lags the primary's last head, in entries, bytes and time. It never compares the clocks
// of two sites. The lag grows while the primary is silent, because it may have written more. An idle primary that is in
// contact causes no lag.
func (v lagSample) lag(now time.Time) api.Lag {
	var l api.Lag
	quiet := max(0, now.Sub(v.seenAt))
	if quiet > api.SilenceGrace {
		l.SilentFor = quiet.Seconds()
	}
	if !v.known || v.applied.Position >= v.head.Position {
		l.Seconds = l.SilentFor
		return l
	}
	l.Entries = v.head.Entries - min(v.applied.Entries, v.head.Entries)
	l.Bytes = v.head.Bytes - min(v.applied.Bytes, v.head.Bytes)

	// The copy's age is the time from its last entry to the primary's head, plus the time since that head.
	age := quiet
	if v.applied.Time != 0 {
		age += max(0, v.headTime.Sub(v.applied.Time))
	} else if !v.began.IsZero() { // an incomplete copy has lagged since it began to be filled
		age = max(age, now.Sub(v.began))
	}
	if !v.caughtUp.IsZero() { // the missing entries were written after that time
		age = min(age, now.Sub(v.caughtUp))
	}
	l.Seconds = max(0, age.Seconds(), l.SilentFor)
	return l
}

// StandbyLag returns the lag of a copy whose owner has logged up to head and counts as reachable. ownerNow is the time
// on the owner's clock, and caughtUp is when the copy last had applied everything.
func StandbyLag(head, applied events.Mark, ownerNow events.Instant, caughtUp, now time.Time) api.Lag {
	return lagSample{known: true, head: head, headTime: ownerNow, seenAt: now, caughtUp: caughtUp, applied: applied}.lag(now)
}

// PrimaryHead extracts the primary's head (its report of where its journal ends) from a head that a source sent, and
// which arrived at now. It also returns when the primary was last seen. If the source is another replica, that replica
// relays the primary's head and its age in head.Origin. If the source is the primary, or there is no primary, the
// results are simply head and now.
func PrimaryHead(head *events.HeadAdvanced, now time.Time) (origin *events.HeadAdvanced, seenAt time.Time) {
	if head.Origin == nil {
		return head, now
	}
	translated := *head
	translated.Logged = head.Origin.Logged
	translated.At = head.Origin.At
	return &translated, now.Add(-max(0, head.Origin.Age))
}

const (
	// alarmInterval is the interval at which alarms are evaluated. While the copy has no lag it is at least
	// alarmIdleInterval.
	alarmInterval     = time.Second
	alarmIdleInterval = 3 * time.Second
)

// alarms records which alarms are raised.
type alarms struct{ rpo, stalled bool }

// alarmInput is the sample that alarms are evaluated from.
type alarmInput struct {
	lag        api.Lag
	noProgress time.Duration // since the copy last made progress or had nothing to do
	settings   config.Settings
	unheard    bool // the copy listens for the primary, and has not heard it since it was opened at this node
}

// alarmEvent is the raising or clearing of an alarm.
type alarmEvent struct {
	kind   events.Lifecycle
	detail string
}

// next evaluates a replica's two alarms for the sample s, where a holds the alarms that are raised so far. One alarm is
// for lag above the target RPO. The other is for a silent primary, or a copy without progress, for longer than stall.
// next returns the new alarms, and an event for each alarm that is raised or cleared. The configured delay counts
// neither as lag nor as a stall.
func (a alarms) next(s alarmInput, stall time.Duration) (alarms, []alarmEvent) {
	var changes []alarmEvent
	late := s.lag.Seconds - s.settings.Delay.Seconds()
	hasTarget := s.settings.TargetRPO > 0 && !s.settings.HasEnded()
	over := hasTarget && late > s.settings.TargetRPO.Seconds()
	if s.unheard && s.lag.SilentFor == 0 { // the first head may be about to arrive, and the lag is a guess until then
		over = hasTarget && a.rpo
	}
	detail := fmt.Sprintf("%.1f s of lag, %d entries, %d bytes; the target is %s",
		s.lag.Seconds, s.lag.Entries, s.lag.Bytes, s.settings.TargetRPO)
	switch {
	case over && !a.rpo:
		changes = append(changes, alarmEvent{events.RPOExceeded, detail})
	case !over && a.rpo:
		changes = append(changes, alarmEvent{events.RPORestored, detail})
	}

	silence := time.Duration(s.lag.SilentFor * float64(time.Second))
	silent := silence > stall
	stuck := s.lag.Entries > 0 && s.noProgress > stall+s.settings.Delay
	// After a take-over, the silence is counted from zero again. Only the primary can show that an earlier stall has ended.
	stalled := silent || stuck || (a.stalled && s.unheard)
	switch {
	case silent && !a.stalled:
		detail = fmt.Sprintf("no message from the primary for %s", silence.Round(time.Second))
		changes = append(changes, alarmEvent{events.Stalled, detail})
	case stuck && !a.stalled:
		detail = fmt.Sprintf("it lags by %d entries, and nothing was applied for %s", s.lag.Entries, s.noProgress.Round(time.Second))
		changes = append(changes, alarmEvent{events.Stalled, detail})
	case !stalled && a.stalled:
		changes = append(changes, alarmEvent{events.Resumed, ""})
	}
	return alarms{rpo: over, stalled: stalled}, changes
}

// RunAlarms periodically raises and clears the replica's alarms, for too much lag and for a stall, until ctx ends. It
// never waits for the source, because it must also detect that the source has fallen silent.
func (st *Status) RunAlarms(ctx context.Context) {
	// An earlier process may have raised alarms.
	raised := alarms{rpo: st.dir.Ongoing(ctx, "", events.RPOExceeded), stalled: st.dir.Ongoing(ctx, "", events.Stalled)}
	st.mu.Lock()
	st.raised = raised
	st.mu.Unlock()
	var lastSample progressSample
	progressedAt := time.Now()
	poller := st.dir.Wakeup.Poller()
	interval, idle := alarmInterval, false
	for poller.Next(ctx, interval, idle) {
		now := time.Now()
		primary := st.Primary.snapshot()
		s := alarmInput{lag: st.Lag(now), settings: st.dir.Settings(), unheard: !primary.seen() && !st.IsHalted()}
		sample := st.sampleProgress()
		progressed := sample != lastSample
		nothingToDo := idle || s.lag.Entries == 0
		if progressed || nothingToDo || st.IsHalted() || st.awaitsTurn() {
			lastSample = sample
			progressedAt = now
		}
		// A hung disk may have delayed the sample until another node has taken over. The alarms are then that node's to raise.
		if ctx.Err() != nil {
			return
		}
		s.noProgress = now.Sub(progressedAt)

		var changes []alarmEvent
		raised, changes = raised.next(s, st.dir.Timeouts.Stall)
		interval = alarmInterval
		idle = false
		if raised == (alarms{}) && s.lag == (api.Lag{}) {
			interval = alarmIdleInterval
			idle = st.idle()
		}

		for _, change := range changes {
			st.dir.Log.Warn("replication alarm", "what", string(change.kind), "detail", change.detail)
			st.dir.Emit(change.kind, change.detail)
		}
		received := st.receivedBytes()
		st.mu.Lock()
		st.catchUp.sample(received, s.lag.Bytes, now)
		st.raised = raised
		st.mu.Unlock()
	}
}

// progressSample holds the counters that change while a copy makes progress.
type progressSample struct {
	applied  events.Position
	received uint64 // bytes of the journal
	copied   uint64 // bytes of objects
}

// sampleProgress reads the counters that change while the copy makes progress. Two equal samples mean that it has made
// none.
func (st *Status) sampleProgress() progressSample {
	p := progressSample{applied: st.Marks().Applied.Position}
	if own := st.Copy(); own != nil && own.awaitsSource() { // receiving does not count as progress while messages wait to be applied
		p.received = st.receivedBytes()
	}
	if copied := st.Progress(time.Now()); copied != nil {
		p.copied = copied.Bytes
	}
	return p
}

// awaitsTurn reports whether the copy is only waiting for other directories, with which it shares the link to the peer
// and the peer's bandwidth cap. Such a wait does not count as a stall, although it can be long if there are many
// directories.
func (st *Status) awaitsTurn() bool {
	src := st.Primary.snapshot().source
	objectsThrottled := src != nil && src.throttled.Load() > 0
	if objectsThrottled && st.Progress(time.Now()) != nil {
		return true
	}
	own := st.Copy()
	journal := st.currentFeed()
	journalQueued := journal != nil && journal.MayWaitForOthers()
	return journalQueued && own != nil && own.awaitsSource()
}

// Stalled reports whether the stall alarm is raised.
func (st *Status) Stalled() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.raised.stalled
}
