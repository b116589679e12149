package job

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// busyDelay is how long after its last use a node counts as busy.
	busyDelay = 100 * time.Millisecond
	// writingDelay is how long after their last change guests count as writing.
	writingDelay = 250 * time.Millisecond
)

// Load says whether guests use a node, in any of its directories. The zero value is an idle node.
//
// Work that only reads asks [Load.Busy]. Work that writes through a journal would then yield to itself, and asks
// [Load.GuestsWrite].
type Load struct {
	used    atomic.Bool
	written atomic.Int64 // when a guest last submitted a change, in Unix nanoseconds

	mu       sync.Mutex
	lastUsed time.Time // when used was last found set
	resumes  time.Time // the end of the last shared pause
}

// Use records that a guest has read, or an applier has written. It reads no clock, so it is cheap enough for every
// request. It does nothing at a nil load.
func (l *Load) Use() {
	if l != nil && !l.used.Load() {
		l.used.Store(true)
	}
}

// Forget drops a use that [Load.Busy] has not seen, and that may be long ago.
func (l *Load) Forget() { l.used.Store(false) }

// Busy reports whether the node was used recently.
func (l *Load) Busy() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used.Swap(false) {
		l.lastUsed = time.Now()
	}
	return time.Since(l.lastUsed) < busyDelay
}

// GuestWrote records that a guest has submitted a change.
func (l *Load) GuestWrote(now time.Time) { l.written.Store(now.UnixNano()) }

// GuestsWrite reports whether guests write at a time.
func (l *Load) GuestsWrite(now time.Time) bool {
	return now.Sub(time.Unix(0, l.written.Load())).Abs() < writingDelay // the clock may have been set back
}

// SharedPause returns how long a job must pause to yield to guests. step is the duration of the piece of work that the
// job has just ended. The pauses of all callers add up, to at most r.PauseMax, so that many jobs together leave guests
// as much of the disk as a single job does.
func (l *Load) SharedPause(r Rule, step time.Duration, now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	earlierPauses := max(l.resumes.Sub(now), 0) // what is left of them
	pause := min(earlierPauses+r.pause(step), r.PauseMax)
	l.resumes = now.Add(pause)
	return pause
}
