package bus

import "testing"

// What the server has said before a limit was set, or while that was under way, does not bring the former
// one back.
func TestFormerLimitIsNotNoted(t *testing.T) {
	for _, c := range []struct {
		name         string
		asked, sized uint64 // when the server was asked, and when it has answered
		given        uint64
		want         uint64
	}{
		{"nothing was set", 2, 2, 64, 100},
		{"it was set meanwhile", 0, 2, 64, 64},
		{"it is being set", 3, 3, 64, 64},
		{"it has begun to be set", 2, 3, 64, 64},
		{"the server has more than holds here", 2, 2, 100, 64},
	} {
		l := &Log{limitVersion: c.sized, serverLimit: c.given}
		l.limit.Store(64)
		l.cacheState(State{MaxBytes: 100}, c.asked)
		if _, got := l.Size(); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", c.name, got, c.want)
		}
	}
}
