package writer

import (
	"sync"
	"sync/atomic"
)

// parkedQueue contains the changes that wait for a quorum. If they waited in the caller's goroutine, they would block
// the session's reads. All sessions share one queue, in order of arrival, because a client that abandons a session
// resends its changes on another one and continues from there. The NBD server bounds the queue's length.
type parkedQueue struct {
	nonEmpty atomic.Bool // some changes are not submitted yet, and no later one may overtake them

	mu      sync.Mutex
	submits []func()
}

// Park calls submit in another goroutine, after all functions that were parked before it.
func (w *Writer) Park(submit func()) {
	p := &w.gate.parked
	p.mu.Lock()
	defer p.mu.Unlock()
	p.submits = append(p.submits, submit)
	if !p.nonEmpty.Swap(true) {
		go p.run()
	}
}

func (p *parkedQueue) run() {
	for submit := p.next(); submit != nil; submit = p.next() {
		submit()
	}
}

func (p *parkedQueue) next() (submit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.submits) == 0 {
		p.nonEmpty.Store(false)
		return nil
	}
	submit, p.submits[0] = p.submits[0], nil
	p.submits = p.submits[1:]
	return submit
}

// MustPark reports whether a new change of an NBD session must be submitted through [Writer.Park].
func (w *Writer) MustPark() bool { return w.gate.parked.nonEmpty.Load() || w.Blocked() }
