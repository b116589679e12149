package detour

import (
	"context"
	"sync"
	"time"
)

const (
	// resultTimeout is how long the result of a dial or a probe is used.
	resultTimeout = 500 * time.Millisecond
	// attemptTimeout is how long after its start callers wait for a dial or a probe.
	attemptTimeout = time.Second
	// silenceTimeout is how long callers do not wait again for a server that has let an attempt time out.
	silenceTimeout = 10 * time.Second
)

// memo shares the result of a slow attempt among callers, so that a silent server delays only the first of them.
type memo struct {
	mu           sync.Mutex
	running      chan struct{} // closed when the attempt has ended; nil if none runs
	began, ended time.Time
	failed       bool
	silent       bool // the last attempt has failed, and took longer than callers wait
}

// get returns the result of attempt, a dial or a probe of one server, and shares it among callers. It starts a new
// attempt in the background if none is running and the last result is old. It waits for a running attempt until
// attemptTimeout after the attempt's start, and then returns false. If the server has recently let an attempt time out,
// get returns false without waiting.
func (m *memo) get(ctx context.Context, attempt func() bool) bool {
	m.mu.Lock()
	if m.running == nil && time.Since(m.ended) > resultTimeout {
		m.running = make(chan struct{})
		m.began = time.Now()
		go func() {
			ok := attempt()
			m.mu.Lock()
			defer m.mu.Unlock()
			close(m.running)
			m.running = nil
			m.ended = time.Now()
			m.failed = !ok
			m.silent = !ok && m.ended.Sub(m.began) > attemptTimeout
		}()
	}
	running := m.running
	failed := m.failed
	left := attemptTimeout - time.Since(m.began)
	silent := m.silent && time.Since(m.ended) < silenceTimeout
	m.mu.Unlock()

	if running == nil || silent {
		return !failed
	}
	select {
	case <-running:
	case <-time.After(left):
		return false
	case <-ctx.Done():
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.failed
}
