package host

import "testing"

func TestHoldEndsBeforeAWriterWouldWait(t *testing.T) {
	for _, c := range []struct {
		bytes, limit uint64
		full, held   bool
	}{{1 << 20, 0, false, true}, {1 << 20, 64 << 20, false, true}, {16 << 20, 64 << 20, false, false}, {1 << 30, 0, false, false}, {1, 0, true, false}} {
		var h JournalHolds
		h.Hold("s", 7)
		before := h.needed(c.bytes, c.limit, func() bool { return c.full })
		if afterTrim := h.needed(0, c.limit, func() bool { return false }); (before == 7) != c.held || afterTrim != before {
			t.Errorf("%+v: %v, and then %v", c, before, afterTrim)
		}
	}
}
