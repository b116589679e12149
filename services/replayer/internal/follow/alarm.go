package follow

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/config"
)

const (
	// alarmInterval is how often alarms are evaluated, and alarmIdleInterval how often at most while the copy has no lag.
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
}

// alarmEvent is the raising or clearing of an alarm.
type alarmEvent struct {
	kind   events.Lifecycle
	detail string
}

// next returns the new alarms and the events to publish: one when an alarm is raised, and one when it clears. The
// configured delay counts neither as lag nor as a stall.
func (a alarms) next(s alarmInput, stall time.Duration) (alarms, []alarmEvent) {
	var changes []alarmEvent
	late := s.lag.Seconds - s.settings.Delay.Seconds()
	over := s.settings.TargetRPO > 0 && late > s.settings.TargetRPO.Seconds()
	switch detail := fmt.Sprintf("%.1f s of lag, %d entries, %d bytes; the target is %s",
		s.lag.Seconds, s.lag.Entries, s.lag.Bytes, s.settings.TargetRPO); {
	case over && !a.rpo:
		changes = append(changes, alarmEvent{events.RPOExceeded, detail})
	case !over && a.rpo:
		changes = append(changes, alarmEvent{events.RPORestored, detail})
	}
	silence := time.Duration(s.lag.Unheard * float64(time.Second))
	stalled := silence > stall || s.lag.Entries > 0 && s.noProgress > stall+s.settings.Delay
	switch {
	case stalled && !a.stalled && silence > stall:
		changes = append(changes, alarmEvent{events.Stalled, fmt.Sprintf("the primary was not heard for %s", silence.Round(time.Second))})
	case stalled && !a.stalled:
		changes = append(changes, alarmEvent{events.Stalled, fmt.Sprintf("it lags by %d entries, and nothing was applied for %s", s.lag.Entries, s.noProgress.Round(time.Second))})
	case !stalled && a.stalled:
		changes = append(changes, alarmEvent{events.Resumed, ""})
	}
	return alarms{over, stalled}, changes
}

// RunAlarms raises and clears alarms until ctx ends. It needs nothing from the source, because it has to detect a
// silent one.
func (st *Status) RunAlarms(ctx context.Context) {
	// An earlier process may have raised alarms.
	raised := alarms{rpo: st.dir.Lasts(ctx, "", events.RPOExceeded), stalled: st.dir.Lasts(ctx, "", events.Stalled)}
	var done progressSample
	moved := time.Now()
	for poller, interval, idle := st.dir.Stir.Poller(), alarmInterval, false; poller.Next(ctx, interval, idle); {
		now := time.Now()
		s := alarmInput{lag: st.Lag(now), settings: st.dir.Settings()}
		if is := st.sampleProgress(); is != done || idle || s.lag.Entries == 0 || st.IsHalted() {
			done, moved = is, now
		}
		if ctx.Err() != nil { // a hung disk delayed the sample, and another node reports by now
			return
		}
		s.noProgress = now.Sub(moved)
		var changes []alarmEvent
		raised, changes = raised.next(s, st.dir.Timeouts.Stall)
		interval, idle = alarmInterval, false
		if raised == (alarms{}) && s.lag == (api.Lag{}) {
			interval, idle = alarmIdleInterval, st.idle()
		}
		for _, t := range changes {
			st.dir.Log.Warn("replication alarm", "what", string(t.kind), "detail", t.detail)
			st.dir.Note(t.kind, t.detail)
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

func (st *Status) sampleProgress() progressSample {
	p := progressSample{applied: st.Marks().Applied.Position}
	if own := st.Copy(); own != nil && own.received().Position <= p.applied { // receiving is no progress while there is something to apply
		p.received = st.receivedBytes()
	}
	if copied := st.Progress(time.Now()); copied != nil {
		p.copied = copied.Bytes
	}
	return p
}

// Stalled reports whether the stall alarm is raised.
func (st *Status) Stalled() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.raised.stalled
}
