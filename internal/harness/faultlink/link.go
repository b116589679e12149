package faultlink

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Units of rates, in bytes per second.
const (
	Kbit = 1000 / 8
	Mbit = 1000 * Kbit
)

// queueDelay is the longest that a packet waits in a router's queue, as in a home router.
const queueDelay = 250 * time.Millisecond

// Speed is the rate and the latency of a link. The zero value is as fast as loopback.
type Speed struct {
	Rate      int           // bytes per second in each direction; zero: no limit
	RoundTrip time.Duration // when nothing is queued
}

// Config holds the properties of a link that never change.
type Config struct {
	Target  string // HOST:PORT to connect to
	Address string // HOST:PORT to listen on; empty: any free port on loopback
	// PacketBytes is the most that a connection sends at a time, and WindowPackets how many packets it may have in
	// flight in each direction. Both are required.
	PacketBytes, WindowPackets int
	// Router makes all connections share the rate and one bounded queue in each direction. Their sockets get small
	// buffers, and the target sees a connection begin and end only after the latency. Without it, each connection has
	// the whole rate.
	Router bool
	// FastToTarget applies the rate only to the data that comes back from the target.
	FastToTarget bool
	// Reject, if set, is called for each packet. If it returns true, the packet's connection is closed.
	Reject func(packet []byte) bool
}

type linkState int

const (
	healthy linkState = iota
	cut
	stalled
	blackHole
)

// Link forwards the connections that it accepts at [Link.Addr] to one target. A new link is healthy.
type Link struct {
	config             Config
	listener           net.Listener
	dialer             net.Dialer
	toTarget, toClient direction
	speed              atomic.Pointer[Speed]
	closed             chan struct{}
	serving            sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond  // broadcast when state changes
	state    linkState
	closing  bool // the state stays cut
	conns    map[*connection]bool
	accepted int // connections so far
}

// direction is the state that all connections share in one direction.
type direction struct {
	sent      atomic.Int64 // bytes
	unlimited bool         // the rate does not apply
	shared    pacer        // used only with a router
}

// pacer spaces packets out according to a rate.
type pacer struct {
	mu   sync.Mutex // held while a packet waits for space in the queue, so that packets enter it in order
	idle time.Time  // when all earlier packets will have been sent
}

// connection is one forwarded connection.
type connection struct {
	sockets []net.Conn  // to the client, and to the target once that is dialled; guarded by Link.mu
	lost    atomic.Bool // it was in a black hole, and drops all data
}

type packet struct {
	data []byte    // empty: the end of the connection
	due  time.Time // when it arrives
}

// Listen opens a link with a router to a target, HOST:PORT. Each connection has a window of 1 MiB.
func Listen(target string, speed Speed) (*Link, error) {
	return ListenWith(Config{Target: target, PacketBytes: 4 << 10, WindowPackets: 256, Router: true}, speed)
}

// ListenWith opens a link with any configuration.
func ListenWith(config Config, speed Speed) (*Link, error) {
	if config.PacketBytes < 1 || config.WindowPackets < 1 {
		return nil, errors.New("a link needs a packet size and a window")
	}
	l := &Link{config: config, closed: make(chan struct{}), conns: map[*connection]bool{}}
	l.changed.L, l.toTarget.unlimited = &l.mu, config.FastToTarget
	l.SetSpeed(speed)
	if config.Router {
		l.dialer.Control = shrinkBuffers
	}
	listen := net.ListenConfig{Control: l.dialer.Control}
	listener, err := listen.Listen(context.Background(), "tcp", cmp.Or(config.Address, "127.0.0.1:0"))
	if err != nil {
		return nil, err
	}
	l.listener = listener
	l.serving.Go(l.accept)
	return l, nil
}

// Addr returns the address that the link listens on, as HOST:PORT.
func (l *Link) Addr() string { return l.listener.Addr().String() }

// URL returns the same address for a NATS client.
func (l *Link) URL() string { return "nats://" + l.Addr() }

// SetSpeed sets the rate and the latency for all later packets.
func (l *Link) SetSpeed(speed Speed) { l.speed.Store(&speed) }

// Carried returns the bytes that have entered the link so far, in each direction.
func (l *Link) Carried() (toTarget, toClient int64) {
	return l.toTarget.sent.Load(), l.toClient.sent.Load()
}

// Connections returns how many connections are open, and how many there have been.
func (l *Link) Connections() (now, ever int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns), l.accepted
}

// Cut closes every connection, and each new one as soon as it is accepted. Both ends notice the failure.
func (l *Link) Cut() { l.setState(cut) }

// Stall keeps the connections open but blocks their data. After Heal the data arrives, as it does when TCP retransmits.
func (l *Link) Stall() { l.setState(stalled) }

// BlackHole silently drops all data. The open connections never deliver anything again, as when TCP has backed off for
// a long time. Neither do the connections that begin before Heal.
func (l *Link) BlackHole() { l.setState(blackHole) }

// Heal ends a fault. It does not change the rate or the latency.
func (l *Link) Heal() { l.setState(healthy) }

// Close closes every connection, and waits for the link's goroutines. It must be called only once.
func (l *Link) Close() {
	_ = l.listener.Close()
	close(l.closed)
	l.mu.Lock()
	l.closing = true
	l.mu.Unlock()
	l.Cut()
	l.serving.Wait()
}

func (l *Link) setState(state linkState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state = state; l.closing {
		l.state = cut
	}
	for c := range l.conns {
		c.applyState(l.state)
	}
	l.changed.Broadcast()
}

// applyState applies a link's fault to the connection. The caller holds Link.mu.
func (c *connection) applyState(state linkState) {
	if state == blackHole {
		c.lost.Store(true)
	}
	if state == cut {
		for _, socket := range c.sockets {
			_ = socket.Close()
		}
	}
}

func (l *Link) accept() {
	for {
		client, err := l.listener.Accept()
		if err != nil {
			return
		}
		l.serving.Go(func() { l.serve(client) })
	}
}

// serve forwards one connection until both directions have ended.
func (l *Link) serve(client net.Conn) {
	c := new(connection)
	defer l.remove(c)
	if !l.addSocket(c, client) {
		return
	}
	if l.config.Router {
		l.sleep(l.speed.Load().RoundTrip / 2)
	}
	target, err := l.dialer.Dial("tcp", l.config.Target)
	if err != nil || !l.addSocket(c, target) {
		return
	}
	var forwarding sync.WaitGroup
	forwarding.Go(func() { l.forward(c, target, client, &l.toTarget) })
	forwarding.Go(func() { l.forward(c, client, target, &l.toClient) })
	forwarding.Wait()
}

// addSocket registers one socket of a connection, so that faults affect it. It reports false if the link is cut.
func (l *Link) addSocket(c *connection, socket net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.conns[c] {
		l.conns[c] = true
		l.accepted++
	}
	c.sockets = append(c.sockets, socket)
	c.applyState(l.state)
	return l.state != cut
}

func (l *Link) remove(c *connection) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
	c.applyState(cut)
}

// forward copies one direction of a connection. When from ends, it delivers the packets in flight and closes to.
func (l *Link) forward(c *connection, to, from net.Conn, d *direction) {
	inFlight, window := make(chan packet, l.config.WindowPackets), make(chan struct{}, l.config.WindowPackets)
	var delivering sync.WaitGroup
	defer delivering.Wait()
	defer close(inFlight)
	delivering.Go(func() {
		for p := range inFlight {
			if l.sleep(time.Until(p.due)); !c.lost.Load() {
				if _, err := to.Write(p.data); err != nil {
					_ = from.Close() // the packets in flight still take their time
				}
			}
			<-window
		}
		_ = to.Close()
	})
	pace, buffer := new(pacer), make([]byte, l.config.PacketBytes)
	if l.config.Router {
		pace = &d.shared
	}
	for {
		window <- struct{}{}
		n, err := from.Read(buffer)
		if l.config.Reject != nil && l.config.Reject(buffer[:n]) {
			_ = from.Close()
			return
		}
		if n > 0 {
			l.waitWhileStalled()
		}
		if n > 0 || l.config.Router {
			inFlight <- packet{bytes.Clone(buffer[:n]), l.schedule(d, pace, n)}
		}
		if err != nil {
			return
		}
	}
}

func (l *Link) waitWhileStalled() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.state == stalled {
		l.changed.Wait()
	}
}

// schedule accounts for a packet of n bytes, and returns when it arrives. With a router it first waits for space in
// the queue.
func (l *Link) schedule(d *direction, p *pacer, n int) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.config.Router {
		l.sleep(time.Until(p.idle.Add(-queueDelay)))
	}
	if now := time.Now(); p.idle.Before(now) {
		p.idle = now
	}
	speed := l.speed.Load()
	if speed.Rate > 0 && !d.unlimited {
		p.idle = p.idle.Add(time.Duration(n) * time.Second / time.Duration(speed.Rate))
	}
	d.sent.Add(int64(n))
	return p.idle.Add(speed.RoundTrip / 2)
}

// sleep waits for d, or until the link is closed.
func (l *Link) sleep(d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-time.After(d):
	case <-l.closed:
	}
}
