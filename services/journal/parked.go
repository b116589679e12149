package journal

import (
	"sync"
	"sync/atomic"
)

// parked holds the changes that wait for a quorum. If they waited in the caller's goroutine, the session's reads
// would stand behind them. Those of all sessions stand in one line, in the order of their arrival: a client that has
// given its session up sends them again by another, and goes on. The NBD server bounds how many there are.
type parked struct {
	any atomic.Bool // some are not submitted yet, and no later one may pass them

	mu      sync.Mutex
	submits []func()
}

// add has submit called behind those that were added before.
func (w *writer) Park(submit func()) {
	p := &w.gate.parked
	p.mu.Lock()
	defer p.mu.Unlock()
	p.submits = append(p.submits, submit)
	if !p.any.Swap(true) {
		go p.run()
	}
}

func (p *parked) run() {
	for submit := p.next(); submit != nil; submit = p.next() {
		submit()
	}
}

func (p *parked) next() (submit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.submits) == 0 {
		p.any.Store(false)
		return nil
	}
	submit, p.submits[0] = p.submits[0], nil
	p.submits = p.submits[1:]
	return submit
}

// parks reports whether a change that comes now is to be parked.
func (w *writer) parks() bool { return w.gate.parked.any.Load() || w.shut() }
