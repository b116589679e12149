package localsite

// This file has the shortcut: a loopback listener that stands for a site's public address, with the same TLS and keys, so
// that a gateway at the same host needs no name server and no network. An abstract socket tells its port. The caller checks
// that socket's user, because any user can take a free name, and could keep a gateway from the real site.

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"tidemark/internal/base/sockpeer"
	"tidemark/internal/base/wait"
)

// dialTimeout bounds the wait for a name, and for each of its addresses. It is the default of NATS clients.
const dialTimeout = 2 * time.Second

// shortcutName returns the name of the abstract unix socket that tells local gateways which loopback address to use
// instead of a site's public HOST:PORT. ok is false if HOST:PORT is on loopback already, or if the system is not Linux.
func shortcutName(address string) (name string, ok bool) {
	address = strings.ToLower(address)
	_, loopback := socketName(address)
	// A host's name can be longer than a socket's.
	return fmt.Sprintf("@tidemark/shortcut/%x", sha256.Sum256([]byte(address))), runtime.GOOS == "linux" && !loopback
}

// OpenShortcut opens a shortcut for a site's public HOST:PORT: a loopback listener that a gateway on this host uses
// instead of that address, so that it needs no network. It passes the listener to serve, and tells local processes its
// port until stop is called. It does nothing if the address is on loopback already, or if the system is not Linux.
func OpenShortcut(ctx context.Context, address string, serve func(net.Listener) (stop func())) (stop func(), _ error) {
	name, ok := shortcutName(address)
	if !ok {
		return func() {}, nil
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	stopAnswering, err := answer(ctx, name, l.Addr().String)
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	stopServing := serve(l)
	return func() {
		stopAnswering()
		stopServing()
	}, nil
}

// Dialer connects to a site by its shortcut, or else over the network. It is for callers that keep trying: a name server
// that hangs must not keep them from a site that starts meanwhile, so a slow lookup goes on for a later call.
type Dialer struct {
	users      []int // whose shortcuts it takes
	lookupHost func(ctx context.Context, host string) ([]string, error)
	lookups    sync.Map // of *lookup by host, until a call has taken the result
}

// NewDialer returns a dialer that reaches a site on this host through the site's loopback listener (its shortcut),
// provided that the site runs as this process's user. If this process runs as root, the site may also run as the owner
// of keyFile, because root trusts that user's key anyway.
func NewDialer(keyFile string) *Dialer {
	users := []int{os.Geteuid()}
	if info, err := os.Stat(keyFile); err == nil && users[0] == 0 {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			users = append(users, int(stat.Uid))
		}
	}
	return &Dialer{users: users, lookupHost: net.DefaultResolver.LookupHost}
}

// Dial implements [nats.CustomDialer]. If a site on this host offers a loopback listener in place of the address, Dial
// connects to that listener. Otherwise it tries the host's addresses in random order.
func (d *Dialer) Dial(network, address string) (conn net.Conn, err error) {
	ctx := context.Background()
	dialer := net.Dialer{Timeout: dialTimeout}
	if local, ok := d.shortcut(ctx, address); ok {
		if conn, err = dialer.DialContext(ctx, network, local.String()); err == nil {
			return shortcutConn{conn, publicAddress(address)}, nil
		}
	}

	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	all, err := d.resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	for _, i := range rand.Perm(len(all)) { // one name may stand for all nodes of a cluster
		if conn, err = dialer.DialContext(ctx, network, net.JoinHostPort(all[i], port)); err == nil {
			break
		}
	}
	return conn, err
}

// shortcutConn reports the address that it stands for. Package transport would take another port for that of a tunnel, and
// send all data through NATS instead of the owner's socket.
type shortcutConn struct {
	net.Conn
	public publicAddress
}

// RemoteAddr implements [net.Conn].
func (c shortcutConn) RemoteAddr() net.Addr { return c.public }

// publicAddress is a HOST:PORT that has not been resolved.
type publicAddress string

// Network implements [net.Addr].
func (publicAddress) Network() string { return "tcp" }

// String implements [net.Addr].
func (a publicAddress) String() string { return string(a) }

// shortcut returns the loopback address that a site on this host offers in place of its public HOST:PORT. ok is false
// if there is no such offer, or if the offering process does not belong to one of the trusted users in d.users.
func (d *Dialer) shortcut(ctx context.Context, address string) (local netip.AddrPort, ok bool) {
	name, ok := shortcutName(address)
	if !ok {
		return local, false
	}
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "unix", name)
	if err != nil {
		return local, false
	}
	defer func() { _ = conn.Close() }() // only read
	if _, user, err := sockpeer.Of(conn); err != nil || !slices.Contains(d.users, int(user)) {
		return local, false
	}
	_ = conn.SetDeadline(time.Now().Add(exchangeTimeout)) // fails only if reading does
	err = json.NewDecoder(io.LimitReader(conn, bytesMax)).Decode(&local)
	return local, err == nil && local.Addr().IsLoopback()
}

// lookup is one request to the name server.
type lookup struct {
	deadline  time.Time     // until which callers wait
	done      chan struct{} // closed once the fields below are set
	addresses []string
	err       error
}

// resolve returns at least one address of a host, or an error. It waits for the name server for at most dialTimeout. A
// slower lookup continues in the background, and a later call gets its result.
func (d *Dialer) resolve(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return []string{host}, nil
	}
	stored, running := d.lookups.LoadOrStore(host, &lookup{deadline: time.Now().Add(dialTimeout), done: make(chan struct{})})
	l, _ := stored.(*lookup)
	if !running {
		go func() {
			defer close(l.done)
			l.addresses, l.err = d.lookupHost(ctx, host)
		}()
	}
	select {
	case <-l.done:
	case <-time.After(time.Until(l.deadline)):
	}
	if !wait.Fired(l.done) {
		return nil, &net.DNSError{Name: host, Err: "the name server has not answered yet", IsTimeout: true}
	}
	d.lookups.CompareAndDelete(host, l)
	return l.addresses, l.err
}
