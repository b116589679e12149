package replayer

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

// measuredAt returns what was told last of a node's copy; nil if nothing was.
func measuredAt(t *testing.T, at *sitetest.Site) *events.DirectoryMeasured {
	t.Helper()
	last, err := at.Bus.Last(t.Context(), events.StreamPositions, (&events.DirectoryMeasured{Directory: westID, Client: "west." + at.Node.Name}).Subject())
	if errors.Is(err, bus.ErrNotFound) {
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	fact, err := events.Unmarshal(last.Data)
	if err != nil {
		t.Fatal(err)
	}
	return fact.(*events.DirectoryMeasured)
}

// A copy that is released as soon as it is complete is reported complete, with its position. A forced promotion finds
// it by that report.
func TestCopyIsMeasuredWhenItIsClosed(t *testing.T) {
	t.Parallel()
	o := newOrigin(t)
	o.create("disk0", 1<<20)
	o.settle()
	s, at, stop := west(t, sitetest.Folder(t), o)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	stop()
	if m := measuredAt(t, at); m == nil || !m.Complete || m.Applied != o.mark().Position || m.Unheard {
		t.Errorf("%+v, and the source is at %v", m, o.mark().Position)
	}
}

// The balancing of directories over nodes gets a copy's size, and that it is complete.
func TestCopyIsMeasured(t *testing.T) {
	t.Parallel()
	o := newOrigin(t)
	o.create("disk0", 16<<20)
	o.random(100)
	o.settle()
	_, at, _ := west(t, sitetest.Folder(t), o)
	var m *events.DirectoryMeasured
	sitetest.Eventually(t, "a complete copy is measured", func() bool {
		m = measuredAt(t, at)
		return m != nil && m.Complete
	})
	if m.Directory != westID || m.Node != at.Node.Name || m.Bytes == 0 || m.Bytes > 16<<20 {
		t.Errorf("%+v", m)
	}
}
