package wait

import (
	"context"
	"sync/atomic"
	"time"
)

// Bell tells any number of goroutines that something may have changed. It is rung after the change. While nobody
// listens that costs one load. A nil Bell rings all the time, so who has none looks as if nothing were ever settled.
type Bell struct{ next atomic.Pointer[chan struct{}] }

// ringing is closed.
var ringing = func() chan struct{} { c := make(chan struct{}); close(c); return c }() //nolint:gochecknoglobals // it never changes

// Ring closes what [Bell.Rung] has returned.
func (b *Bell) Ring() {
	if b == nil || b.next.Load() == nil {
		return
	}
	if c := b.next.Swap(nil); c != nil {
		close(*c)
	}
}

// Rung returns what the next ring closes. It is to be taken before the look that it ends the wait after.
func (b *Bell) Rung() <-chan struct{} {
	if b == nil {
		return ringing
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

// Rang reports whether what [Bell.Rung] has returned is closed.
func Rang(rung <-chan struct{}) bool {
	select {
	case <-rung:
		return true
	default:
		return false
	}
}

// Looks paces a goroutine that looks at something now and then, and leaves out the looks that would find nothing new.
type Looks struct {
	bell *Bell
	rung <-chan struct{}
}

// Looks is called before the first look.
func (b *Bell) Looks() *Looks { return &Looks{b, b.Rung()} }

// Next waits for the next look: as long as [Until] says, and, if the last one has found everything settled, until
// the bell has rung since that began. Settled is what time alone does not change. Next reports false if ctx ends first.
func (l *Looks) Next(ctx context.Context, d time.Duration, settled bool) bool {
	return l.NextOr(ctx, d, settled, nil)
}

// NextOr is Next, but returns at once when sooner is closed.
func (l *Looks) NextOr(ctx context.Context, d time.Duration, settled bool, sooner <-chan struct{}) bool {
	select {
	case <-After(d):
	case <-sooner:
	case <-ctx.Done():
	}
	if settled {
		select {
		case <-l.rung:
		case <-sooner:
		case <-ctx.Done():
		}
	}
	l.rung = l.bell.Rung()
	return ctx.Err() == nil
}
