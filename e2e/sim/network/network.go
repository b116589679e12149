// Package network connects simulated hosts in memory. Each host has an address, a loopback and unix sockets.
//
// A connection behaves like one of TCP: it keeps the order of bytes, and blocks a writer whose reader lags. A cut link
// holds bytes back until it is restored, and so does a host without power. Unlike TCP, a connection never times out by
// itself.
package network

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"tidemark/internal/base/wait"
)

const (
	// A healthy link takes between one and two times latency.
	latency = 250 * time.Microsecond
	// As in Linux, roughly.
	connectRetryDelay = time.Second
	connectRetries    = 127
	backlog           = 128
	firstFreePort     = 32768
)

// Link is the state of the network between two hosts. The zero value is healthy.
type Link struct {
	Cut   bool
	Delay time.Duration // in each direction
	Line  *Line         // nil: the rate has no limit
}

// Line limits the rate of the links between two sets of hosts. All their connections share one queue in each direction,
// which drops nothing.
type Line struct {
	Rate float64      // bytes per second
	Near []netip.Addr // the hosts at one end
	idle [2]time.Time // when each queue will be empty
}

// pass queues bytes from a host, and returns when the last of them has been sent.
func (l *Line) pass(from netip.Addr, bytes int) time.Time {
	now := time.Now()
	if l == nil {
		return now
	}
	idle := &l.idle[0]
	if slices.Contains(l.Near, from) {
		idle = &l.idle[1]
	}
	if idle.Before(now) {
		*idle = now
	}
	*idle = idle.Add(time.Duration(float64(bytes) / l.Rate * float64(time.Second)))
	return *idle
}

// Network is a set of hosts that all have links to each other. The zero value is ready for use.
type Network struct {
	// WrapUnix, if set, gets each connection of a unix socket before a process does.
	WrapUnix func(net.Conn) net.Conn

	mu        sync.Mutex
	links     map[[2]netip.Addr]*Link
	listeners []*listener
	conns     []*conn
	off       map[netip.Addr]bool // the hosts without power
	ports     int
	traffic   map[[2]netip.Addr]uint64 // by sender and receiver
}

// SetLink changes the link between two hosts.
func (n *Network) SetLink(a, b netip.Addr, to Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if a != b {
		*n.link(a, b) = to
	}
	for _, c := range n.conns {
		c.reader.wake()
		c.writer.wake()
	}
}

// PowerOff makes a host silent. Other hosts do not learn that its connections have ended.
func (n *Network) PowerOff(host netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.off == nil {
		n.off = map[netip.Addr]bool{}
	}
	n.off[host] = true
}

// PowerOn undoes [Network.PowerOff], if that was called. The host then resets its connections from before.
func (n *Network) PowerOn(host netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.off[host] {
		return
	}
	delete(n.off, host)
	for _, c := range n.conns {
		if c.peer.owner.host == host && c.owner.host != host {
			c.reset()
		}
	}
}

// Reset breaks the connections between two hosts, as a firewall does that has forgotten them.
func (n *Network) Reset(a, b netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		if c.link == n.link(a, b) && a != b {
			c.reset()
		}
	}
}

// silent reports whether no packet passes between two hosts.
func (n *Network) silent(a, b netip.Addr) bool {
	return a != b && (n.link(a, b).Cut || n.off[a] || n.off[b])
}

// Traffic counts the bytes that hosts have sent to other hosts.
func (n *Network) Traffic() (bytes uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, sent := range n.traffic {
		bytes += sent
	}
	return bytes
}

// Sent counts the bytes that one host has sent to another.
func (n *Network) Sent(from, to netip.Addr) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.traffic[[2]netip.Addr{from, to}]
}

func (n *Network) link(a, b netip.Addr) *Link {
	if n.links == nil {
		n.links, n.traffic = map[[2]netip.Addr]*Link{}, map[[2]netip.Addr]uint64{}
	}
	if n.links[[2]netip.Addr{a, b}] == nil {
		l := new(Link)
		n.links[[2]netip.Addr{a, b}], n.links[[2]netip.Addr{b, a}] = l, l
	}
	return n.links[[2]netip.Addr{a, b}]
}

func (l *Link) delay() time.Duration { return l.Delay + latency + rand.N(latency) }

func (n *Network) freePort() int {
	n.ports++
	return firstFreePort + n.ports%firstFreePort
}

// listenerAt returns the listener of a host that takes connections to an address, or nil.
func (n *Network) listenerAt(host netip.Addr, address net.Addr) *listener {
	for _, l := range n.listeners {
		bound, isTCP := l.address.(*net.TCPAddr)
		wanted, wantsTCP := address.(*net.TCPAddr)
		anyIP := isTCP && wantsTCP && bound.IP.IsUnspecified() && bound.Port == wanted.Port
		if l.owner.host == host && (anyIP || l.address.String() == address.String()) {
			return l
		}
	}
	return nil
}

// Sockets are the listeners and connections of one process.
type Sockets struct {
	// Descriptor is what the other end of a unix socket gets for its system calls, to learn of this process.
	Descriptor uintptr

	network *Network
	host    netip.Addr
	closed  bool
}

// SocketsAt returns the sockets of a new process at a host.
func (n *Network) SocketsAt(host netip.Addr) *Sockets { return &Sockets{network: n, host: host} }

// resolve returns an address and its host. No name but localhost resolves.
func (s *Sockets) resolve(network, address string) (net.Addr, netip.Addr, error) {
	if network == "unix" {
		return &net.UnixAddr{Net: network, Name: address}, s.host, nil
	}
	if strings.HasPrefix(address, ":") {
		address = "0.0.0.0" + address
	}
	at, err := netip.ParseAddrPort(strings.Replace(address, "localhost:", "127.0.0.1:", 1))
	if at.Addr().IsLoopback() || at.Addr().IsUnspecified() {
		return net.TCPAddrFromAddrPort(at), s.host, nil
	}
	return net.TCPAddrFromAddrPort(at), at.Addr(), err
}

// Listen is [net.Listen].
func (s *Sockets) Listen(network, address string) (net.Listener, error) {
	n := s.network
	n.mu.Lock()
	defer n.mu.Unlock()
	at, host, err := s.resolve(network, address)
	if tcp, ok := at.(*net.TCPAddr); ok && tcp.Port == 0 {
		tcp.Port = n.freePort()
	}
	switch {
	case err != nil:
	case host != s.host:
		err = syscall.EADDRNOTAVAIL
	case n.listenerAt(host, at) != nil:
		err = syscall.EADDRINUSE
	case network == "unix" && !strings.HasPrefix(address, "@"):
		err = syscall.Mknod(address, syscall.S_IFSOCK|0o600, 0)
	}
	if err != nil {
		return nil, opError("listen", at, err)
	}
	l := &listener{owner: s, address: at, queue: make(chan *conn, backlog), closed: make(chan struct{})}
	n.listeners = append(n.listeners, l)
	return l, nil
}

// Dial is [net.Dialer.DialContext].
func (s *Sockets) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	to, host, err := s.resolve(network, address)
	if err != nil {
		return nil, opError("dial", to, err)
	}
	for range connectRetries {
		s.network.mu.Lock()
		link, silent := *s.network.link(s.host, host), s.network.silent(s.host, host)
		s.network.mu.Unlock()
		if !silent && wait.Sleep(ctx, 2*link.delay()) {
			if c, err := s.connect(host, to); c != nil || err != nil {
				return c, err
			}
		}
		if !wait.Sleep(ctx, connectRetryDelay) {
			return nil, opError("dial", to, ctx.Err())
		}
	}
	return nil, opError("dial", to, syscall.ETIMEDOUT)
}

// connect returns neither a connection nor an error if the listener's queue is full, or its host has just lost power.
func (s *Sockets) connect(host netip.Addr, to net.Addr) (net.Conn, error) {
	n := s.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.off[host] && host != s.host {
		return nil, nil
	}
	l := n.listenerAt(host, to)
	if l == nil || s.closed {
		return nil, opError("dial", to, os.NewSyscallError("connect", syscall.ECONNREFUSED))
	}
	if len(l.queue) == backlog {
		return nil, nil
	}
	var from net.Addr = &net.UnixAddr{Net: "unix", Name: "@" + strconv.Itoa(n.freePort())}
	if tcp, ok := to.(*net.TCPAddr); ok && tcp.IP.IsLoopback() {
		from = &net.TCPAddr{IP: tcp.IP, Port: n.freePort()}
	} else if ok {
		from = &net.TCPAddr{IP: s.host.AsSlice(), Port: n.freePort()}
	}
	link := n.link(s.host, host)
	client, server := newConn(s, from, link), newConn(l.owner, to, link)
	client.peer, server.peer = server, client
	n.conns = append(n.conns, client, server)
	l.queue <- server
	return client.public(), nil
}

// Close closes all the sockets, as the end of their process does.
func (s *Sockets) Close() {
	n := s.network
	n.mu.Lock()
	defer n.mu.Unlock()
	s.closed = true
	for _, l := range slices.Clone(n.listeners) {
		if l.owner == s {
			l.close()
		}
	}
	for _, c := range slices.Clone(n.conns) {
		if c.owner == s {
			c.close()
		}
	}
}

type listener struct {
	owner   *Sockets
	address net.Addr
	queue   chan *conn // shared by the listeners of one socket
	closed  chan struct{}

	file      os.FileInfo // that stands for the socket, or nil
	inherited bool
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	if !wait.Fired(l.closed) {
		select {
		case c := <-l.queue:
			c.owner = l.owner
			return c.public(), nil
		case <-l.closed:
		}
	}
	return nil, opError("accept", l.address, net.ErrClosed)
}

func (l *listener) Close() error {
	l.owner.network.mu.Lock()
	defer l.owner.network.mu.Unlock()
	if wait.Fired(l.closed) {
		return opError("close", l.address, net.ErrClosed)
	}
	l.close()
	if unix, ok := l.address.(*net.UnixAddr); ok && !l.inherited {
		_ = os.Remove(unix.Name) // an abstract socket has no file
	}
	return nil
}

// close ends the waiting connections too, unless another listener has the socket.
func (l *listener) close() {
	n := l.owner.network
	n.listeners = slices.DeleteFunc(n.listeners, func(other *listener) bool { return other == l })
	close(l.closed)
	shared := slices.ContainsFunc(n.listeners, func(other *listener) bool { return other.queue == l.queue })
	for !shared && len(l.queue) > 0 {
		(<-l.queue).close()
	}
}

func opError(op string, at net.Addr, err error) error {
	return &net.OpError{Op: op, Net: at.Network(), Addr: at, Err: err}
}
