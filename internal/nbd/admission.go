package nbd

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/nbd/wire"
)

// Limits bounds the resources that clients can use. A zero field means its default.
type Limits struct {
	// Connections limits the concurrent sessions over all listeners. Any further client is refused at the end of its
	// handshake, and so is one that would exceed its share ([exceedsShare]). Default 8192: far more than a host
	// has disks.
	Connections int
	// Handshakes limits the concurrent handshakes. A further connection evicts one of them. Default 1024: all guests
	// of a machine may connect at once.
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
	// SlowTimeout is how long a client may take to send the data of a WRITE, or to accept a batch of replies, before it loses
	// its part of BytesTotal to requests that wait. Those wait for about twice as long at most. Default 200 ms.
	SlowTimeout time.Duration
	// StallTimeout is how long a MiB of a WRITE may take to arrive, if that WRITE keeps memory that others need because
	// the spool has failed. Otherwise a client may pause for any time. Default 60 s.
	StallTimeout time.Duration
	// DrainTimeout is how long the requests in flight may take when a session ends, and
	// again how long the device may take to close. Default 30 s.
	DrainTimeout time.Duration

	exemptBytes, largeSockets, descriptors int // see the constants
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
	l.Handshakes = positiveOr(l.Handshakes, 1024)
	l.HandshakeTimeout = positiveOr(l.HandshakeTimeout, 10*time.Second)
	l.OptionBytes = positiveOr(l.OptionBytes, 64<<10)
	l.RequestsPerConn = positiveOr(l.RequestsPerConn, 128)
	l.BytesPerConn = positiveOr(l.BytesPerConn, 64<<20)
	l.BytesTotal = positiveOr(l.BytesTotal, 512<<20)
	l.ReadsPerConn = positiveOr(l.ReadsPerConn, 32)
	l.PayloadMax = positiveOr(l.PayloadMax, wire.PayloadDefault)
	l.SlowTimeout = positiveOr(l.SlowTimeout, 200*time.Millisecond)
	l.StallTimeout = positiveOr(l.StallTimeout, time.Minute)
	l.DrainTimeout = positiveOr(l.DrainTimeout, 30*time.Second)
	l.exemptBytes = exemptBytes
	l.largeSockets = largeSocketsMax
	l.descriptors = maxDescriptors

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
	l.Handshakes = memory.Cap(l.Handshakes, b.Connections)
	l.BytesTotal = max(memory.Cap(l.BytesTotal, b.Requests), memoryFor(l.PayloadMax))
	l.BytesPerConn = memory.Cap(l.BytesPerConn, b.Requests/stuckConnections)
	l.exemptBytes = memory.Cap(l.exemptBytes, b.Exempt)
	l.largeSockets = memory.Cap(l.largeSockets, b.LargeSockets)
	l.descriptors = memory.Cap(l.descriptors, b.Exempt/4)
	return l
}

// errEvicted means that a connection was closed during its handshake in favour of a newer one.
var errEvicted = errors.New("the connection was evicted for a newer one")

// closingMax limits the evicted connections that have not ended yet. Most end within microseconds, but those that wait
// for a device take longer and must not pile up. Beyond it, the origin with the most handshakes is refused, and
// beyond twice as many every client.
const closingMax = 256

// errFull means that a session is refused because of the limit of sessions.
var errFull = errors.New("no more are allowed (--nbd-max-connections)")

// While any place is free, an export may have this many sessions, unless its directory has that many.
const (
	exportSessions    = 8
	directorySessions = 64
)

// exceedsShare reports whether a further session is refused although places are free. ofExport and ofDirectory count
// the sessions that its export and its directory have. A directory with many gets no more than stay free for the
// others. Shares go by what is opened, because a client can use any number of processes and addresses.
func exceedsShare(ofExport, ofDirectory, free int) bool {
	hasMany := ofExport >= exportSessions || ofDirectory >= directorySessions
	return hasMany && ofDirectory >= free
}

// directoryOf returns the part of an export's name before the image.
func directoryOf(export string) string {
	directory, _, _ := strings.CutLast(export, "/")
	return directory
}

// originOf returns where a connection comes from: a host, or on a unix socket a process.
func originOf(conn net.Conn) string {
	if address, ok := conn.RemoteAddr().(*net.TCPAddr); ok {
		return address.IP.String()
	}
	pid, _, _ := sockpeer.Of(conn) // all unknown processes count as one
	return fmt.Sprint("process ", pid)
}

// tally counts by name, and keeps no entry for zero.
type tally map[string]int

func (t tally) add(name string, n int) {
	t[name] += n
	if t[name] == 0 {
		delete(t, name)
	}
}

// admission limits a server's sessions and handshakes. It never blocks: at the limit of handshakes it evicts the oldest
// one of the origin that has the most. So a flood of connections evicts only its own. A client can always get far
// enough to receive the refusal of its session.
type admission struct {
	sessionsMax   int // limit of connections that have finished their handshake
	handshakesMax int // limit of those that have not

	mu         sync.Mutex // guards the fields below, and the state of each clientConn
	sessions   int        // connections in transmission
	closing    int        // evicted connections that have not ended yet
	handshakes list.List  // of *clientConn, oldest first

	byOrigin              tally // handshakes
	byExport, byDirectory tally // sessions
}

func newAdmission(l Limits) *admission {
	return &admission{sessionsMax: l.Connections, handshakesMax: l.Handshakes, byOrigin: tally{}, byExport: tally{}, byDirectory: tally{}}
}

// clientConn is an accepted connection.
type clientConn struct {
	conn      net.Conn
	origin    string
	export    string             // of its session
	cancel    context.CancelFunc // ends the context of the handshake
	element   *list.Element      // in admission.handshakes, or nil
	inSession bool
	evicted   bool
}

// admit registers a new connection that begins its handshake. If too many handshakes are in progress, admit evicts one
// and returns it, and the caller must abort that connection. ok is false if c is refused, because too many
// evicted connections have not ended yet.
func (a *admission) admit(c *clientConn) (evicted *clientConn, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.handshakes.Len() >= a.handshakesMax {
		evicted = a.oldestOfLargestOrigin()
		if a.closing >= 2*closingMax || (a.closing >= closingMax && c.origin == evicted.origin) {
			return nil, false
		}
		a.removeHandshake(evicted)
		evicted.evicted = true
		a.closing++
	}
	c.element = a.handshakes.PushBack(c)
	a.byOrigin.add(c.origin, 1)
	return evicted, true
}

// oldestOfLargestOrigin returns the handshake to evict. The caller holds mu.
func (a *admission) oldestOfLargestOrigin() (oldest *clientConn) {
	most := 0
	for e := a.handshakes.Front(); e != nil; e = e.Next() {
		c := e.Value.(*clientConn) //nolint:errcheck // the list holds nothing else
		if n := a.byOrigin[c.origin]; n > most {
			oldest, most = c, n
		}
	}
	return oldest
}

// startSession counts c as a session of an export, at the end of its handshake. From then on it cannot be evicted. It
// returns [errEvicted] if c is already evicted. An error that wraps [errFull] is worded for the client.
func (a *admission) startSession(c *clientConn, export string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	directory := directoryOf(export)
	switch free := a.sessionsMax - a.sessions; {
	case c.evicted:
		return errEvicted
	case free == 0:
		return fmt.Errorf("%d connections are open, %w", a.sessions, errFull)
	case exceedsShare(a.byExport[export], a.byDirectory[directory], free):
		return fmt.Errorf("this directory has %d of %d connections, %w", a.byDirectory[directory], a.sessionsMax, errFull)
	}
	a.removeHandshake(c)
	c.inSession = true
	c.export = export
	a.countSession(c, 1)
	return nil
}

// countSession adds n to the counts of sessions. The caller holds mu.
func (a *admission) countSession(c *clientConn, n int) {
	a.sessions += n
	a.byExport.add(c.export, n)
	a.byDirectory.add(directoryOf(c.export), n)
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
		a.countSession(c, -1)
	}
}

// removeHandshake takes c off the list of handshakes. The caller holds mu.
func (a *admission) removeHandshake(c *clientConn) {
	if c.element != nil {
		a.handshakes.Remove(c.element)
		a.byOrigin.add(c.origin, -1)
		c.element = nil
	}
}

// abort cancels c's handshake and closes its socket.
func (c *clientConn) abort() {
	c.cancel()
	_ = c.conn.Close()
}
