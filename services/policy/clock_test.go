package policy

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// What is to be looked at in a while does not wait for as long again as the clock is set back.
func TestWakesAfterTheClockWasSetBack(t *testing.T) {
	const hour = events.Instant(time.Hour)
	s := &controller{stateLog: statelog.New(nil, bus.FoldConfig{}, Timeouts{}), stale: map[events.DirectoryID]bool{}, wakes: map[events.DirectoryID]events.Instant{"d": 100*hour + 30}}
	if due, next := s.due(100 * hour); len(due) != 0 || next != 100*hour+30 {
		t.Fatalf("due before its time: %v, next %d", due, next)
	}
	if due, _ := s.due(40 * hour); !slices.Equal(due, []events.DirectoryID{"d"}) {
		t.Errorf("after the clock was set back %v is due", due)
	}
}

// A proposal that was heard as it was made keeps others from theirs for its time, whatever happens to
// the clock; one that was found at the start is judged by the time that it carries.
func TestProposalsAndClocks(t *testing.T) {
	for _, c := range []struct {
		name      string
		serving   bool
		age       time.Duration // by the clock, as it is now
		at, after bool          // in force at once, and when its time has passed
	}{
		{"heard", true, 0, true, false},
		{"heard, and the clock was set back", true, -48 * time.Hour, true, false},
		{"heard, and the clock was set ahead", true, 48 * time.Hour, true, false},
		{"found", false, time.Second, true, false},
		{"found, of yesterday", false, 24 * time.Hour, false, false},
		{"found, and the clock was set back", false, -48 * time.Hour, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := statelog.New(nil, bus.FoldConfig{}, Timeouts{})
			s := &Service{stateLog: l, controller: newController(l, nil, nil, nil, "", Timeouts{}), ready: make(chan struct{})}
			if c.serving {
				close(s.ready)
			}
			s.apply(1, &events.PoolCreated{Pool: "p"})
			s.apply(1, &events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/"})
			s.apply(2, &events.PromotionProposed{Directory: "d", Pool: "p", At: statelog.Now() - events.Instant(c.age)})
			proposes := func() bool {
				return statelog.Get(l, func(st *state.State) bool { return st.HasProposal("d", statelog.Now()) })
			}
			if got := proposes(); got != c.at {
				t.Errorf("%s: in force: %v", c.name, got)
			}
			time.Sleep(state.ProposalTimeout + time.Second)
			synctest.Wait()
			if got := proposes(); got != c.after {
				t.Errorf("%s: in force when its time has passed: %v", c.name, got)
			}
		})
	}
}
