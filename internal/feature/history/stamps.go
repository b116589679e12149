package history

import (
	"context"
	"math"
	"slices"

	"tidemark/events"
	"tidemark/internal/store/applier"
)

// pastWrongStamps returns the last position up to a time, given the message that a binary search has found. That search may
// end before messages that a clock ahead has stamped. The restore points and the journal's end show whether it has.
func (hm *Manager) pastWrongStamps(ctx context.Context, sequence uint64, found events.Mark, when events.Instant) (_ events.Position, clocksDisagreed bool, _ error) {
	c := hm.copy
	end := c.Applier.Marks().Safe
	if found.Position >= end.Position {
		return found.Position, false, nil
	}
	next, err := hm.message(ctx, sequence+1)
	if err != nil {
		return 0, false, err
	}
	var samples []events.Mark
	_, points, _ := c.Store.RestorePoints().Points()
	for _, p := range points {
		samples = append(samples, events.Mark{Position: p.Position, Time: p.Time})
	}
	from, to := doubtfulSpan(found, next.Ends().Time, append(samples, end), when)
	if from >= to {
		return from, from > found.Position, nil
	}
	first, err := applier.Locate(ctx, c.Journal, from)
	if err != nil {
		return 0, false, err
	}
	last, err := applier.Locate(ctx, c.Journal, to)
	if err != nil {
		return 0, false, err
	}
	err = hm.read(ctx, first, last, func(m events.JournalMessage) error {
		if at := m.Ends(); found.Time <= at.Time && at.Time <= when {
			from = at.Position
		}
		return nil
	})
	return from, true, err
}

// doubtfulSpan returns the positions between which the last one up to a time lies. next is the stamp after found, and samples
// are ordered by position. One that is stamped before found counts as that of a clock that was set back, and proves nothing.
func doubtfulSpan(found events.Mark, next events.Instant, samples []events.Mark, when events.Instant) (from, to events.Position) {
	samples = slices.DeleteFunc(slices.Clone(samples), func(m events.Mark) bool { return m.Position <= found.Position || m.Time < found.Time })
	from, to = found.Position, found.Position
	for _, m := range samples {
		switch {
		case m.Time <= when:
			from, to, next = m.Position, m.Position, math.MaxInt64
		case m.Time < next:
			to, next = m.Position, m.Time
		}
	}
	return from, to
}
