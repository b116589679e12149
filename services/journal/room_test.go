package journal

import (
	"fmt"
	"testing"
	"time"
)

func TestNearlyFull(t *testing.T) {
	for _, c := range []struct {
		bytes, bound uint64
		was, want    bool
	}{
		{0, 0, false, false},
		{1 << 40, 0, true, false},
		{1 << 63, 1<<64 - 1, false, false},
		{79, 100, false, false},
		{80, 100, false, true},
		{100, 100, false, true},
		{1 << 62, 1 << 62, false, true},
		{79, 100, true, true},
		{70, 100, true, true},
		{69, 100, true, false},
	} {
		if got := nearlyFull(c.bytes, c.bound, c.was); got != c.want {
			t.Errorf("%d of %d, before %v: %v", c.bytes, c.bound, c.was, got)
		}
	}
}

// A journal that is full again and again within seconds is one alarm, with one end.
func TestShortageIsToldOnce(t *testing.T) {
	var s shortage
	told := ""
	for second := range 100 {
		now := time.Unix(int64(second), 0)
		switch {
		case second >= 10 && second < 40 && second%5 == 0, second == 90: // full, and room a second later
			if s.update(true, now) {
				told += fmt.Sprintf("full at %d, ", second)
			}
		default:
			if s.update(false, now) {
				t.Errorf("%d: room is told as a want of it", second)
			}
		}
		if s.ended(20*time.Second, now) {
			told += fmt.Sprintf("room at %d, ", second)
		}
	}
	if want := "full at 10, room at 56, full at 90, "; told != want {
		t.Errorf("told: %s not %s", told, want)
	}
}
