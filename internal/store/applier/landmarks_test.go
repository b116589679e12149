package applier

import (
	"testing"

	"tidemark/events"
)

// Whatever is sought, what is left to search holds the last message before it, and few others where
// landmarks are remembered.
func TestLandmarksNarrowASearch(t *testing.T) {
	const apart, last = 4, 4 * (landmarksMax + 10) // messages
	var l landmarks
	for seq := uint64(1); seq <= last; seq++ {
		l.note(seq, events.Mark{Position: events.Position(seq), Bytes: seq * landmarkBytes / apart})
	}
	if len(l.all) != landmarksMax {
		t.Fatalf("%d are kept", len(l.all))
	}
	for _, c := range []struct{ first, end, sought, most uint64 }{
		{1, last + 1, 7, 11 * apart}, // forgotten
		{1, last + 1, 100, apart},
		{1, last + 1, 101, apart},
		{1, last + 1, last, apart},
		{1, 200, 199, apart}, // the log has lost its end
		{302, last + 1, 302, apart},
	} {
		first, end := l.narrow(c.first, c.end, func(_ uint64, m events.Mark) bool { return uint64(m.Position) <= c.sought })
		if first < c.first || end > c.end || first > c.sought || end <= c.sought || end-first > c.most {
			t.Errorf("%+v: from %d below %d", c, first, end)
		}
	}
}
