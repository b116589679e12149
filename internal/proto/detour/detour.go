// Package detour lets a NATS connection use the other servers of its cluster.
//
// NATS passes a message over at most one route, and its client leaves a server only when that stops answering. So a
// client stays with a server that is cut off from the majority, or from the one server that it needs. A detour is a
// second connection, to one other server, with the options of the main connection. It is opened when it is first needed,
// and closed with the main connection.
//
//	[Others]   the detours to all servers that can be reached
//	[Usable]   those of them that pass the connection's [Probe]
//	[Settle]   moves the main connection to a usable server, if its own fails the probe
//	[Keep]     does that for as long as the connection lasts
//
// All of them do nothing for a connection without [Allow], and for a server outside a cluster. The reasons are in
// docs/internals/adr/0033-detours.md.
package detour

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"iter"
	"net"
	"net/url"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/lists"
)

const (
	// serversMax bounds the addresses that a connection remembers.
	serversMax = 32
	// writeTimeout ends a connection whose link drops all packets while it sends. The client waits a minute by default, and
	// meanwhile sends no ping and blocks every caller.
	writeTimeout = 5 * time.Second
)

// Probe returns nil if the server of a connection belongs to a working majority.
type Probe func(context.Context, *nats.Conn) error

// Conn is a detour. It never reconnects.
type Conn struct {
	*nats.Conn
	Closed <-chan struct{}
	// byName is set if the server's certificate lacks its address. The main connection cannot be told to move there.
	byName bool
}

// Allow is the option with which a connection may take detours: to the servers of its URL, to those in more, and to
// those that its servers announce. probe is nil if the caller uses only [Others]. The option sets the connection's
// dialer, its write timeout, and its handlers for being connected, being closed and discovering servers.
func Allow(probe Probe, more ...string) nats.Option {
	return func(o *nats.Options) error {
		c := &cluster{dialer: dialer{options: o, base: o.CustomDialer}, probe: probe, listed: slices.Concat(o.Servers, more)}
		o.CustomDialer = c
		o.ConnectedCB = c.remember
		o.DiscoveredServersCB = c.remember
		o.ClosedCB = c.close
		o.FlusherTimeout = writeTimeout
		return nil
	}
}

// Inherit is the option, after [Allow], with which a connection also knows the servers of the one that it replaces. Its
// own server may be cut off, and announce no other. old may be nil.
func Inherit(old *nats.Conn) nats.Option {
	return func(o *nats.Options) error {
		from := clusterOf(old)
		if c, ok := o.CustomDialer.(*cluster); ok && from != nil {
			from.mu.Lock()
			defer from.mu.Unlock()
			for _, s := range from.servers[:min(len(from.servers), serversMax/2)] { // the rest is room for new addresses
				c.inherited = append(c.inherited, s.url)
			}
		}
		return nil
	}
}

// Through is the option, before or after [Allow], with which a connection and its detours leave it to base to resolve
// and dial an address.
func Through(base nats.CustomDialer) nats.Option {
	return func(o *nats.Options) error {
		o.SkipHostLookup = true
		if c, ok := o.CustomDialer.(*cluster); ok {
			c.base = base
		} else {
			o.CustomDialer = base
		}
		return nil
	}
}

// dialer makes connections that end when a write times out. The client would go on without the data.
type dialer struct {
	options *nats.Options     // those from which the connection has copied its own; they no longer change
	base    nats.CustomDialer // nil without [Through]
}

// Dial implements [nats.CustomDialer].
func (d dialer) Dial(network, address string) (net.Conn, error) {
	base := d.base
	if base == nil {
		base = &net.Dialer{Timeout: d.options.Timeout}
	}
	conn, err := base.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return Strict(conn), nil
}

// Strict returns a connection that ends when a write to it times out, for a dialer that replaces that of [Allow].
func Strict(conn net.Conn) net.Conn { return strictConn{conn} }

type strictConn struct{ net.Conn }

// Write implements [net.Conn].
func (c strictConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		_ = c.Close() // the reader notices, and the client reconnects
	}
	return n, err
}

// cluster is what one connection knows of its cluster. It is that connection's dialer, so that any code which has the
// connection finds it.
type cluster struct {
	dialer
	probe     Probe
	listed    []string
	inherited []*url.URL
	moving    sync.Mutex // held while the connection is moved

	mu      sync.Mutex
	name    string // empty until the connection has reached a server of a cluster
	secure  bool   // the connection has used TLS
	tlsName string // the last host name, as opposed to an IP address, at which the connection has reached a server
	servers []*server
	closed  bool
}

// server is one address of a cluster.
type server struct {
	url            *url.URL
	conn           *Conn // guarded by cluster.mu; nil before the first dial has succeeded
	dialed, probed memo
}

// clusterOf returns what a connection knows of its cluster. It returns nil for nil, and for a connection without [Allow].
func clusterOf(nc *nats.Conn) *cluster {
	if nc == nil {
		return nil
	}
	c, _ := nc.Opts.CustomDialer.(*cluster)
	return c
}

// remember records the addresses that the connection knows now. A server withdraws those to which it has lost its route,
// which is when they are needed.
func (c *cluster) remember(nc *nats.Conn) {
	name := nc.ConnectedClusterName()
	if name == "" {
		return
	}
	all := lists.Map(nc.ServerPool(), func(s nats.Server) *url.URL { return s.URL })
	for _, listed := range c.listed {
		if u, err := url.Parse(listed); err == nil && u.Port() != "" {
			all = append(all, u)
		}
	}
	_, noTLS := nc.TLSConnectionState()
	own, _ := url.Parse(nc.ConnectedUrl()) // the client has parsed it before

	c.mu.Lock()
	defer c.mu.Unlock()
	if host := own.Hostname(); host != "" && net.ParseIP(host) == nil {
		c.tlsName = host
	}
	c.name = name
	c.secure = c.secure || noTLS == nil
	for _, u := range append(all, c.inherited...) {
		isKnown := func(s *server) bool { return s.url.Host == u.Host }
		if len(c.servers) < serversMax && !slices.ContainsFunc(c.servers, isKnown) {
			c.servers = append(c.servers, &server{url: u})
		}
	}
}

// others returns the servers apart from the one that nc is connected to. c may be nil.
func (c *cluster) others(nc *nats.Conn) []*server {
	if c == nil {
		return nil
	}
	c.remember(nc)
	own, _ := url.Parse(nc.ConnectedUrl()) // the client has parsed it before; it is empty while the connection is down
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.servers), func(s *server) bool { return s.url.Host == own.Host })
}

func (c *cluster) close(*nats.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, s := range c.servers {
		if s.conn != nil {
			s.conn.Close()
		}
	}
}

// Possible reports whether a connection knows another server.
func Possible(nc *nats.Conn) bool { return len(clusterOf(nc).others(nc)) > 0 }

// Others yields a detour to each other server, as soon as it is connected. It waits only briefly for a server, and not at
// all for one that was lately silent. The attempt goes on, so a later call may yield more.
func Others(ctx context.Context, nc *nats.Conn) iter.Seq[*Conn] {
	return clusterOf(nc).find(ctx, nc, false)
}

// Usable is [Others] without the servers that fail the probe. A server that is cut off may still have a former owner,
// whose answers are outdated.
func Usable(ctx context.Context, nc *nats.Conn) iter.Seq[*Conn] {
	return clusterOf(nc).find(ctx, nc, true)
}

// find opens the detours to the other servers side by side, and yields each as it is ready, once for each server. With
// probed, it yields only those that pass the probe. c may be nil.
func (c *cluster) find(ctx context.Context, nc *nats.Conn, probed bool) iter.Seq[*Conn] {
	return func(yield func(*Conn) bool) {
		if c == nil || (probed && c.probe == nil) {
			return
		}
		servers := c.others(nc)
		own := nc.ConnectedServerId()
		found := make(chan *Conn, len(servers))
		for _, s := range servers {
			go func() { found <- c.open(ctx, s, probed) }()
		}

		// A server may have several addresses, so detours are told apart by their server's id. A closed detour has an empty id.
		seen := []string{own, ""}
		for range servers {
			d := <-found
			if d == nil || slices.Contains(seen, d.ConnectedServerId()) {
				continue
			}
			seen = append(seen, d.ConnectedServerId())
			if !yield(d) {
				return
			}
		}
	}
}

// open returns the detour to a server. It returns nil if the server cannot be reached, or if probed is set and the server
// fails the probe.
func (c *cluster) open(ctx context.Context, s *server, probed bool) *Conn {
	dial := func() bool { return c.dial(s) }
	if !s.dialed.get(ctx, dial) {
		return nil
	}
	c.mu.Lock()
	d := s.conn
	c.mu.Unlock()
	if !probed {
		return d
	}

	// Other callers share the probe's result, so this caller's context must not cancel it.
	probe := func() bool { return c.passes(context.WithoutCancel(ctx), d.Conn, probeTimeout) }
	if !s.probed.get(ctx, probe) {
		return nil
	}
	return d
}

func (c *cluster) passes(ctx context.Context, nc *nats.Conn, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.probe(ctx, nc) == nil
}

// dial connects to a server, unless its detour is open.
func (c *cluster) dial(s *server) (connected bool) {
	c.mu.Lock()
	o := *c.options
	old := s.conn
	ended := c.closed
	tlsName := c.tlsName
	o.Secure = o.Secure || c.secure // an announced address must not get the key without TLS
	c.mu.Unlock()
	if ended {
		return false
	}
	if old != nil && !old.IsClosed() {
		return true
	}

	// The detour has the main connection's options, but stays with this one server.
	closed := make(chan struct{})
	o.Url = s.url.String()
	o.Servers = nil
	o.CustomDialer = c.dialer
	o.AllowReconnect = false
	o.RetryOnFailedConnect = false
	o.IgnoreDiscoveredServers = true
	o.ConnectedCB = nil
	o.DiscoveredServersCB = nil
	o.DisconnectedErrCB = nil
	o.ClosedCB = func(*nats.Conn) { close(closed) }
	nc, err := o.Connect()
	// Servers announce IP addresses. The client verifies those with the name that it was given, and so does a detour.
	byName := errors.As(err, new(x509.HostnameError)) && tlsName != "" && net.ParseIP(s.url.Hostname()) != nil
	if byName {
		o.TLSConfig = cmp.Or(o.TLSConfig.Clone(), &tls.Config{MinVersion: tls.VersionTLS12})
		o.TLSConfig.ServerName = cmp.Or(o.TLSConfig.ServerName, tlsName)
		nc, err = o.Connect()
	}
	if err != nil {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || nc.ConnectedClusterName() != c.name { // the address may have gone to another site
		nc.Close()
		return false
	}
	s.conn = &Conn{Conn: nc, Closed: closed, byName: byName}
	return true
}
