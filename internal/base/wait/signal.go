package wait

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Signal notifies any number of goroutines that something may have changed. Call Notify after the change; without
// watchers that costs one atomic load. A nil Signal fires all the time, so its watchers simply poll.
type Signal struct{ next atomic.Pointer[chan struct{}] }

// alwaysFired is the closed channel that a nil [Signal] returns.
var alwaysFired = func() chan struct{} { c := make(chan struct{}); close(c); return c }() //nolint:gochecknoglobals // it never changes

// Notify closes the channel that [Signal.Watch] has returned. The next Watch returns a new one.
func (s *Signal) Notify() {
	if s == nil || s.next.Load() == nil {
		return
	}
	if c := s.next.Swap(nil); c != nil {
		close(*c)
	}
}

// Watch returns a channel that the next Notify closes. Call it before checking the condition, so that no change is
// missed.
func (s *Signal) Watch() <-chan struct{} {
	if s == nil {
		return alwaysFired
	}
	for {
		if c := s.next.Load(); c != nil {
			return *c
		}
		if c := make(chan struct{}); s.next.CompareAndSwap(nil, &c) {
			return c
		}
	}
}

// Fired reports whether a channel from [Signal.Watch] is closed.
func Fired(changed <-chan struct{}) bool {
	select {
	case <-changed:
		return true
	default:
		return false
	}
}

// Wake sends on a channel of capacity one without blocking, which wakes its current or next receiver. If a signal is
// still pending, Wake does nothing.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Poller paces a goroutine that checks something periodically, and skips the checks that would find nothing new.
type Poller struct {
	signal  *Signal
	changed <-chan struct{}
}

// Poller returns a poller for the signal. Call it before the first check.
func (s *Signal) Poller() *Poller { return &Poller{s, s.Watch()} }

// Next waits until the caller's next periodic check is due, and reports false if ctx ends first. It waits for d,
// rounded up as by [Until]. If settled is true, it also waits until the poller's signal has announced a change since
// the last check began. Pass true if the last check found nothing that can change merely because time passes.
func (p *Poller) Next(ctx context.Context, d time.Duration, settled bool) bool {
	return p.NextOr(ctx, d, settled, nil, nil)
}

// NextOr waits until the caller's next periodic check is due, and reports false if ctx has ended. It waits for d,
// rounded up as by [Until]. If settled is true, the last check found nothing that time alone can change, so NextOr also
// waits until the poller's signal has announced a change since that check began. Both waits end at once when a or b is
// closed. Each may be nil.
func (p *Poller) NextOr(ctx context.Context, d time.Duration, settled bool, a, b <-chan struct{}) bool {
	select {
	case <-After(d):
	case <-a:
	case <-b:
	case <-ctx.Done():
	}
	if settled {
		select {
		case <-p.changed:
		case <-a:
		case <-b:
		case <-ctx.Done():
		}
	}
	p.changed = p.signal.Watch()
	return ctx.Err() == nil
}

// Either returns a channel that is closed as soon as a or b is. stop ends the goroutine that watches them, and
// waits for it.
func Either(a, b <-chan struct{}) (either <-chan struct{}, stop func()) {
	closed := make(chan struct{})
	stopped := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-a:
			close(closed)
		case <-b:
			close(closed)
		case <-stopped:
		}
	})
	return closed, func() {
		close(stopped)
		watching.Wait()
	}
}
