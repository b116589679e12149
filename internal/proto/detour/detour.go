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

// Allow returns the option with which a NATS connection may take detours, which are extra connections to the other
// servers of its cluster. The candidates are the servers in its URL, those in more, and those that its servers
// announce. probe checks whether a server belongs to a working majority, and may be nil if the caller uses only
// [Others]. The option sets the connection's dialer, its write timeout, and its handlers for being connected, being
// closed and discovering servers.
func Allow(probe Probe, more ...string) nats.Option {
	return func(o *nats.Options) error {
		c := &cluster{options: o, base: o.CustomDialer, probe: probe, listed: slices.Concat(o.Servers, more)}
		o.CustomDialer = c
		o.ConnectedCB = c.remember
		o.DiscoveredServersCB = c.remember
		o.ClosedCB = c.close
		o.FlusherTimeout = writeTimeout
		return nil
	}
}

// Inherit returns the option with which a new connection also knows the cluster's servers that the connection old knew.
// The new connection might not learn them otherwise, because its own server may be cut off and announce no other
// servers. The option must come after [Allow]. old may be nil.
func Inherit(old *nats.Conn) nats.Option {
	return func(o *nats.Options) error {
		from := clusterOf(old)
		if c, ok := o.CustomDialer.(*cluster); ok && from != nil {
			from.mu.Lock()
			defer from.mu.Unlock()
			for _, s := range from.servers[:min(len(from.servers), serversMax/2)] { // leave half of the list for new addresses
				c.inherited = append(c.inherited, s.url)
			}
		}
		return nil
	}
}

// Through returns the option with which base resolves and dials all addresses, both for a connection and for its
// detours to other servers. The option may come before or after [Allow].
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

// Intercept makes a connection and its detours dial with d, and returns the dialer that d replaces. It is for an option
// that comes after [Allow] and [Through].
func Intercept(o *nats.Options, d nats.CustomDialer) (replaced nats.CustomDialer) {
	at := &o.CustomDialer
	if c, ok := o.CustomDialer.(*cluster); ok {
		at = &c.base
	}
	replaced = *at
	*at = d
	if replaced == nil {
		return cmp.Or(o.Dialer, &net.Dialer{Timeout: o.Timeout})
	}
	return replaced
}

// dialer makes connections that are closed when a write times out. Otherwise the NATS client would continue on the
// connection without the data that it failed to write.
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

// remember adds the server addresses that the connection knows now to c.servers, which never forgets an address. A NATS
// server stops announcing another server when it loses its route to that server, and that is exactly when a detour
// needs the address. remember also notes the cluster's name, and how the connection uses TLS. It does nothing outside a
// cluster.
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

// Others yields a detour, an extra connection, to each other server of nc's cluster as soon as that detour is
// connected. It waits only briefly for a server, and not at all for a server that was recently silent. The attempt to
// connect continues in the background, so a later call may yield more servers.
func Others(ctx context.Context, nc *nats.Conn) iter.Seq[*Conn] {
	return clusterOf(nc).find(ctx, nc, false)
}

// Usable yields a detour, an extra connection, to each other server of nc's cluster that passes the [Probe] for a
// working majority. A server that is cut off must be avoided, because a directory's former owner may still answer there
// with outdated state.
func Usable(ctx context.Context, nc *nats.Conn) iter.Seq[*Conn] {
	return clusterOf(nc).find(ctx, nc, true)
}

// find opens a detour, an extra connection, to each other server of the cluster concurrently, and yields each detour
// when it is ready. If probed is set, it yields only the servers that pass the probe for a working majority. c may be
// nil.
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

// open returns the detour to server s, and connects it if necessary. It returns nil if the server cannot be reached, or
// if probed is set and the server fails the probe for a working majority. Concurrent callers share one dial and one
// probe, and recent results are reused.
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

// dial opens the detour to server s, which is an extra connection to that server alone, and stores it in s.conn. It
// reports whether s now has an open detour, and does nothing if s already has one.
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
	nc, err := ConnectWith(o)
	// Servers announce IP addresses, which their certificates may lack. The NATS client then verifies the certificate
	// against the host name with which it first connected, and a detour must do the same.
	byName := errors.As(err, new(x509.HostnameError)) && tlsName != "" && net.ParseIP(s.url.Hostname()) != nil
	if byName {
		o.TLSConfig = cmp.Or(o.TLSConfig.Clone(), &tls.Config{MinVersion: tls.VersionTLS12})
		o.TLSConfig.ServerName = cmp.Or(o.TLSConfig.ServerName, tlsName)
		nc, err = ConnectWith(o)
	}
	if err != nil {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	// The cluster's name is checked because a remembered address may now belong to a server of another site.
	if c.closed || nc.ConnectedClusterName() != c.name {
		nc.Close()
		return false
	}
	s.conn = &Conn{Conn: nc, Closed: closed, byName: byName}
	return true
}
