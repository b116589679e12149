package nbd

import (
	"container/list"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"tidemark/internal/base/memory"
	"tidemark/internal/nbd/wire"
)

// Limits bounds the resources that clients can use. A zero field means its default.
type Limits struct {
	// Connections limits the concurrent sessions over all listeners. Any further client is refused at the end of its
	// handshake. Default 8192: far more than a host has disks.
	Connections int
	// Handshakes limits the concurrent handshakes. A further connection evicts the oldest of them. Default 32.
	Handshakes int
	// HandshakeTimeout is how long a handshake may take. Default 10 s.
	HandshakeTimeout time.Duration
	// OptionBytes is the most data that an option may carry. Default 64 KiB.
	OptionBytes int
	// RequestsPerConn is how many requests of a connection may be unanswered before
	// the server stops reading from it. Default 128.
	RequestsPerConn int
	// BytesPerConn is the same for the bytes that those requests write or read. It is at least PayloadMax. Default 64 MiB.
	BytesPerConn int
	// BytesTotal is the memory budget for the requests of all connections. A request that does not fit waits. The first
	// 256 KiB of each connection do not count, so that other connections cannot block its small requests. So the data in
	// flight takes at most BytesTotal plus 256 KiB times Connections. It is at least twice BytesPerConn. Default 512 MiB.
	BytesTotal int
	// ReadsPerConn limits the READ and BLOCK_STATUS requests of a connection that the device serves concurrently, besides
	// the small reads of an [AsyncReader]. Default 32.
	ReadsPerConn int
	// PayloadMax is the largest READ and WRITE, in bytes: 1 MiB to 1 GiB. Default 32 MiB.
	PayloadMax int
	// StallTimeout is how long a partly received request, or a reply, may make no progress. It restarts with each MiB of
	// data. Default 60 s.
	StallTimeout time.Duration
	// DrainTimeout is how long the requests in flight may take when a session ends, and
	// again how long the device may take to close. Default 30 s.
	DrainTimeout time.Duration

	exemptBytes, largeSockets int // see the constants
}

// ConnectionsDefault is the default of [Limits.Connections].
const ConnectionsDefault = 8192

const (
	payloadMin     = 1 << 20
	payloadCeiling = 1 << 30
)

// withDefaults returns l with defaults for zero fields and impossible values corrected.
func (l Limits) withDefaults() Limits {
	l.Connections = positiveOr(l.Connections, ConnectionsDefault)
	l.Handshakes = positiveOr(l.Handshakes, 32)
	l.HandshakeTimeout = positiveOr(l.HandshakeTimeout, 10*time.Second)
	l.OptionBytes = positiveOr(l.OptionBytes, 64<<10)
	l.RequestsPerConn = positiveOr(l.RequestsPerConn, 128)
	l.BytesPerConn = positiveOr(l.BytesPerConn, 64<<20)
	l.BytesTotal = positiveOr(l.BytesTotal, 512<<20)
	l.ReadsPerConn = positiveOr(l.ReadsPerConn, 32)
	l.PayloadMax = positiveOr(l.PayloadMax, wire.PayloadDefault)
	l.StallTimeout = positiveOr(l.StallTimeout, time.Minute)
	l.DrainTimeout = positiveOr(l.DrainTimeout, 30*time.Second)
	l.exemptBytes = exemptBytes
	l.largeSockets = largeSocketsMax

	// Each of these limits must have room for the one before it.
	l.PayloadMax = min(max(l.PayloadMax, payloadMin), payloadCeiling)
	l.BytesPerConn = max(l.BytesPerConn, l.PayloadMax)
	l.BytesTotal = max(l.BytesTotal, 2*l.BytesPerConn)
	return l
}

// positiveOr returns value if it is positive, and otherwise fallback.
func positiveOr[T int | time.Duration](value, fallback T) T {
	if value > 0 {
		return value
	}
	return fallback
}

// stuckConnections is how many connections must be stuck, each at its own limit, to use up the budget of all. The
// defaults have the same ratio.
const stuckConnections = 8

// within returns the limits lowered to fit the memory budget b of the process; a zero field of b lowers nothing.
// BytesPerConn may end up smaller than the largest request. Such a request is still served, when it is the only request
// of its connection.
func (l Limits) within(b memory.Budget) Limits {
	l.Connections = memory.Cap(l.Connections, b.Connections)
	l.BytesTotal = max(memory.Cap(l.BytesTotal, b.Requests), memoryFor(l.PayloadMax))
	l.BytesPerConn = memory.Cap(l.BytesPerConn, b.Requests/stuckConnections)
	l.exemptBytes = memory.Cap(l.exemptBytes, b.Exempt)
	l.largeSockets = memory.Cap(l.largeSockets, b.LargeSockets)
	return l
}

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

// admit registers a new connection that begins its handshake. If too many handshakes are in progress, admit evicts the
// oldest and returns it, and the caller must abort that connection. ok is false if c is refused, because too many
// evicted connections have not ended yet.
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
