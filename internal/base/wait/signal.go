package wait

import (
	"context"
	"sync/atomic"
	"time"
)

// Signal tells any number of goroutines that something may have changed. It is rung after the change. While nobody
// listens that costs one load. A nil Bell rings all the time, so who has none looks as if nothing were ever settled.
type Signal struct{ next atomic.Pointer[chan struct{}] }

// alwaysFired is closed.
var alwaysFired = func() chan struct{} { c := make(chan struct{}); close(c); return c }() //nolint:gochecknoglobals // it never changes

// Notify closes what [Signal.Watch] has returned.
func (b *Signal) Notify() {
	if b == nil || b.next.Load() == nil {
		return
	}
	if c := b.next.Swap(nil); c != nil {
		close(*c)
	}
}

// Watch returns what the next ring closes. It is to be taken before the look that it ends the wait after.
func (b *Signal) Watch() <-chan struct{} {
	if b == nil {
		return alwaysFired
	}
	for {
		if c := b.next.Load(); c != nil {
			return *c
		}
		if c := make(chan struct{}); b.next.CompareAndSwap(nil, &c) {
			return c
		}
	}
}

// Fired reports whether what [Signal.Watch] has returned is closed.
func Fired(changed <-chan struct{}) bool {
	select {
	case <-changed:
		return true
	default:
		return false
	}
}

// Poller paces a goroutine that looks at something now and then, and leaves out the looks that would find nothing new.
type Poller struct {
	signal  *Signal
	changed <-chan struct{}
}

// Poller is called before the first look.
func (b *Signal) Poller() *Poller { return &Poller{b, b.Watch()} }

// Next waits for the next look: as long as [Until] says, and, if the last one has found everything settled, until
// the bell has rung since that began. Settled is what time alone does not change. Next reports false if ctx ends first.
func (l *Poller) Next(ctx context.Context, d time.Duration, settled bool) bool {
	return l.NextOr(ctx, d, settled, nil)
}

// NextOr is Next, but returns at once when sooner is closed.
func (l *Poller) NextOr(ctx context.Context, d time.Duration, settled bool, sooner <-chan struct{}) bool {
	select {
	case <-After(d):
	case <-sooner:
	case <-ctx.Done():
	}
	if settled {
		select {
		case <-l.changed:
		case <-sooner:
		case <-ctx.Done():
		}
	}
	l.changed = l.signal.Watch()
	return ctx.Err() == nil
}
