package journal

import (
	"testing"
	"time"

	"tidemark/events"
)

// What a client is charged with is time in which it could have committed something, and in
// which this node looked: neither what its own clock says, nor a holiday, nor a clock that is
// set right.
func TestAbsence(t *testing.T) {
	const look = 10 * time.Second
	start := time.Now()
	said := events.PositionCommitted{Mark: events.Mark{Position: events.At(1, 7)}, At: events.InstantOf(start.Add(-300 * day))}
	again := said
	again.At++
	kept := said
	kept.Idle = 2 * day
	for _, c := range []struct {
		name  string
		first events.PositionCommitted
		then  events.PositionCommitted
		lacks bool
		gap   time.Duration
		looks int
		want  time.Duration
	}{
		{"seen for the first time", said, said, true, look, 0, 0},
		{"away", said, said, true, look, 360, time.Hour},
		{"away, and looked at often", said, said, true, look / 100, 36000, time.Hour},
		{"it has all", said, said, false, look, 360, 0},
		{"nobody looked for a month", said, said, true, 30 * day, 1, idleGapMax},
		{"an earlier owner has counted", kept, kept, true, look, 360, 2*day + time.Hour},
		{"that is kept now", said, kept, true, look, 360, time.Hour},
		{"it says something", kept, again, true, look, 1, 0},
	} {
		var a idleClock
		now := start
		a.count(c.first, c.lacks, now)
		for range c.looks {
			now = now.Add(c.gap)
			a.count(c.then, c.lacks, now)
		}
		if a.counted != c.want {
			t.Errorf("%s: %s, want %s", c.name, a.counted, c.want)
		}
	}
}

func TestWhoMayReturn(t *testing.T) {
	for _, c := range []struct {
		name                 string
		open                 time.Duration
		written, held, bound uint64
		want                 bool
	}{
		{"just opened", time.Second, 0, 95, 100, true},
		{"full, and nobody writes", time.Second, 0, 100, 100, true},
		{"written as much as is free", time.Minute, 10, 90, 100, true},
		{"more: it would be full soon", time.Minute, 11, 90, 100, false},
		{"beyond the bound", time.Minute, 1, 120, 100, false},
		{"no bound", time.Minute, 1 << 60, 1 << 60, 0, true},
		{"long ago", returnGrace, 0, 0, 0, false},
	} {
		if got := mayReturn(c.open, c.written, c.held, c.bound); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}
