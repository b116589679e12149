package writer

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// Discards and writes of one message: which of them wait for room is decided before they
// have a place, so the one does not share the other's fate.
func TestUseOfAChange(t *testing.T) {
	for _, c := range []struct {
		event events.Event
		want  diskspace.Use
	}{
		{events.Written{}, diskspace.Data}, {events.Zeroed{}, diskspace.Data}, {events.Discarded{}, diskspace.Release},
	} {
		if got := (&Change{Event: c.event}).spaceClass(); got != c.want {
			t.Errorf("%T: %d", c.event, got)
		}
	}
}

// A report of a full journal is taken back, also if room returned just before it was made.
func TestLateReportOfAFullJournalEnds(t *testing.T) {
	for _, use := range []diskspace.Use{diskspace.Data, diskspace.Release} {
		w := &Writer{now: time.Now}
		var reported error
		w.onFull = func(why error) {
			if why != nil {
				w.spaceAvailable(diskspace.Data)
			}
			reported = why
		}
		if err := w.waitForSpace(t.Context(), use, 1, time.Now(), bus.ErrFull); fault.CodeOf(err) != fault.NoSpace {
			t.Fatalf("use %d is not refused: %v", use, err)
		}
		if w.spaceAvailable(diskspace.Data); reported != nil {
			t.Errorf("use %d: still reported: %v", use, reported)
		}
		if later := time.Now().Add(time.Hour); !w.spaceGate.block(use, 1, later).Equal(later) {
			t.Errorf("use %d: the next shortage counts from the last one", use)
		}
	}
}
