package follow

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/services/replayer/internal/config"
)

func TestPaceHasHysteresis(t *testing.T) {
	t.Parallel()
	const limit, far = 64 << 20, 16 << 20
	var p Pace
	now := time.Unix(1, 0)
	for i, step := range []struct {
		after   time.Duration
		backlog uint64
		slow    bool
	}{
		{0, far + 1, false},
		{config.DefaultTimeouts().Slow - 1, far + 1, false},
		{1, far, false}, // a burst
		{0, far + 1, false},
		{config.DefaultTimeouts().Slow, far + 1, true},
		{time.Hour, far / 2, true},
		{0, far / 4, false},
		{0, limit/2 + 1, true},
	} {
		now = now.Add(step.after)
		if p = p.Next(step.backlog, limit, now, config.DefaultTimeouts().Slow); p.Slow != step.slow {
			t.Errorf("step %d: slow is %v", i, p.Slow)
		}
	}
}

func TestWhichCopiesTheJournalAwaits(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		was       bool
		condition events.Condition
		keeps     uint64
		want      bool
	}{
		{true, events.CopySound, 99, true},
		{false, events.CopySound, 26, false},
		{false, events.CopySound, 25, true},
		{true, events.CopyFaulty, 50, true},
		{true, events.CopyFaulty, 51, false},
		{false, events.CopyFaulty, 0, false},
		{true, events.CopyAbsent, 51, false},
	} {
		if got := JournalShouldWait(c.was, c.condition, c.keeps, 100); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
