package nbd

import (
	"container/list"
	"context"
	"errors"
	"net"
	"sync"
)

// errEvicted means that a connection was closed during its handshake in favour of a newer one.
var errEvicted = errors.New("the connection was evicted for a newer one")

// closingMax limits the evicted connections that have not ended yet. Most end within microseconds, but those that wait
// for a device take longer and must not pile up.
const closingMax = 256

// errFull means that the limit of sessions is reached.
var errFull = errors.New("too many NBD connections are open")

// admission limits a server's sessions and handshakes. It never blocks: at the limit of handshakes it evicts the oldest
// one. A working client finishes its handshake in milliseconds, so silent connections evict only each other. A client
// can always get far enough to receive the refusal of its session.
type admission struct {
	sessionsMax   int // limit of connections that have finished their handshake
	handshakesMax int // limit of those that have not

	mu         sync.Mutex // guards the fields below, and the state of each clientConn
	sessions   int        // connections in transmission
	closing    int        // evicted connections that have not ended yet
	handshakes list.List  // of *clientConn, oldest first
}

// clientConn is an accepted connection.
type clientConn struct {
	conn      net.Conn
	cancel    context.CancelFunc // ends the context of the handshake
	element   *list.Element      // in admission.handshakes, or nil
	inSession bool
	evicted   bool
}

// admit registers c's handshake. If that evicts another connection, the caller must abort it. ok is false if c is
// refused.
func (a *admission) admit(c *clientConn) (evicted *clientConn, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closing >= closingMax {
		return nil, false
	}
	if a.handshakes.Len() >= a.handshakesMax {
		evicted = a.handshakes.Front().Value.(*clientConn) //nolint:errcheck // the list holds nothing else
		a.removeHandshake(evicted)
		evicted.evicted = true
		a.closing++
	}
	c.element = a.handshakes.PushBack(c)
	return evicted, true
}

// startSession counts c as a session at the end of its handshake. From then on it cannot be evicted. It returns
// [errEvicted] if c is already evicted, and [errFull] at the limit of sessions.
func (a *admission) startSession(c *clientConn) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case c.evicted:
		return errEvicted
	case a.sessions >= a.sessionsMax:
		return errFull
	}
	a.removeHandshake(c)
	c.inSession = true
	a.sessions++
	return nil
}

// isEvicted reports whether c was evicted.
func (a *admission) isEvicted(c *clientConn) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return c.evicted
}

// release unregisters c after it has ended.
func (a *admission) release(c *clientConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.removeHandshake(c)
	switch {
	case c.evicted:
		a.closing--
	case c.inSession:
		a.sessions--
	}
}

// removeHandshake takes c off the list of handshakes. The caller holds mu.
func (a *admission) removeHandshake(c *clientConn) {
	if c.element != nil {
		a.handshakes.Remove(c.element)
		c.element = nil
	}
}

// abort cancels c's handshake and closes its socket.
func (c *clientConn) abort() {
	c.cancel()
	_ = c.conn.Close()
}
