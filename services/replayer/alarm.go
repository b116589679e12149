package replayer

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const (
	// watchAge is how often alarms are looked at, and watchCalm how often at most while the copy is level.
	watchAge  = time.Second
	watchCalm = 3 * time.Second
)

// alarms are those that were raised and not taken back.
type alarms struct{ rpo, stalled bool }

// signs are what alarms are raised from.
type signs struct {
	lag      api.Lag
	still    time.Duration // since the copy last moved, or had nothing to do
	settings Settings
}

// turn is one change of an alarm.
type turn struct {
	what   events.Lifecycle
	detail string
}

// next decides which alarms there are now, and what listeners are told: each excess once,
// and once that it is over. A copy that is held back on purpose may be so long behind, and
// stand still for so long, without that being one.
func (a alarms) next(s signs, stall time.Duration) (alarms, []turn) {
	var turns []turn
	late := s.lag.Seconds - s.settings.Delay.Seconds()
	over := s.settings.TargetRPO > 0 && late > s.settings.TargetRPO.Seconds()
	switch detail := fmt.Sprintf("%.1f s behind, %d entries, %d bytes; the target is %s",
		s.lag.Seconds, s.lag.Entries, s.lag.Bytes, s.settings.TargetRPO); {
	case over && !a.rpo:
		turns = append(turns, turn{events.RPOExceeded, detail})
	case !over && a.rpo:
		turns = append(turns, turn{events.RPORestored, detail})
	}
	unheard := time.Duration(s.lag.Unheard * float64(time.Second))
	stalled := unheard > stall || s.lag.Entries > 0 && s.still > stall+s.settings.Delay
	switch {
	case stalled && !a.stalled && unheard > stall:
		turns = append(turns, turn{events.Stalled, fmt.Sprintf("the primary was not heard for %s", unheard.Round(time.Second))})
	case stalled && !a.stalled:
		turns = append(turns, turn{events.Stalled, fmt.Sprintf("%d entries behind, and nothing was applied for %s", s.lag.Entries, s.still.Round(time.Second))})
	case !stalled && a.stalled:
		turns = append(turns, turn{events.Resumed, ""})
	}
	return alarms{over, stalled}, turns
}

// watch raises alarms and takes them back until ctx ends. It needs nothing from the source:
// one that says nothing is what it is for.
func (st *standing) watch(ctx context.Context) {
	// An earlier process may have raised some.
	raised := alarms{rpo: st.dir.Lasts(ctx, "", events.RPOExceeded), stalled: st.dir.Lasts(ctx, "", events.Stalled)}
	var done progressed
	moved := time.Now()
	for looks, age, settled := st.dir.Stir.Poller(), watchAge, false; looks.Next(ctx, age, settled); {
		now := time.Now()
		s := signs{lag: st.behind(now), settings: st.dir.settings()}
		if is := st.progressed(); is != done || settled || s.lag.Entries == 0 || st.isHalted() {
			done, moved = is, now
		}
		if ctx.Err() != nil { // a disk that hung has held the look up, and another node tells by now
			return
		}
		s.still = now.Sub(moved)
		var turns []turn
		raised, turns = raised.next(s, st.dir.timeouts.Stall)
		age, settled = watchAge, false
		if raised == (alarms{}) && s.lag == (api.Lag{}) {
			age, settled = watchCalm, st.settled()
		}
		for _, t := range turns {
			st.dir.Log.Warn("replication alarm", "what", string(t.what), "detail", t.detail)
			st.dir.Note(t.what, t.detail)
		}
		came := st.came()
		st.mu.Lock()
		st.caught.note(came, s.lag.Bytes, now)
		st.raised = raised
		st.mu.Unlock()
	}
}

// progressed is what changes while a copy moves.
type progressed struct {
	applied events.Position
	came    uint64 // bytes of the history
	copied  uint64 // and of objects
}

func (st *standing) progressed() progressed {
	p := progressed{applied: st.marks().Applied.Position}
	if own := st.copy(); own != nil && own.received().Position <= p.applied { // else there is something to apply
		p.came = st.came()
	}
	if copied := st.Progress(time.Now()); copied != nil {
		p.copied = copied.Bytes
	}
	return p
}

// Stalled reports whether the stall alarm is raised.
func (st *standing) Stalled() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.raised.stalled
}
