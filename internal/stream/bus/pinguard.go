package bus

import (
	"bufio"
	"bytes"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
)

// infoBytesMax bounds a server's first line, which lists the addresses of its cluster.
const infoBytesMax = 64 << 10

// guard is the dialer of one connection that has a [Pin]. It hands the client library only sockets that lead to the
// pin's site.
type guard struct {
	pin     *Pin
	log     *slog.Logger
	options *nats.Options // those from which the connection has copied its own; they no longer change
	next    nats.CustomDialer
	report  nats.ErrHandler // the connection's own handler; may be nil
	denials rpc.Denials
	reading atomic.Int32 // how many questions wait for a message of POOLS

	armed   atomic.Bool  // unset while the caller waits for the first socket, whose server it then asks itself
	secure  atomic.Bool  // the connection has used TLS, so no server may get its login without
	refused atomic.Value // the id of the last server whose refusal was reported
}

// install is the option that puts g in place. It must be the last one.
func (g *guard) install(o *nats.Options) error {
	g.options = o
	g.armed.Store(o.RetryOnFailedConnect)
	g.next = detour.Intercept(o, g)
	g.report = o.AsyncErrorCB
	o.AsyncErrorCB = g.onError
	return nil
}

// onError ends a question about the site that the server does not permit, and passes all other errors on.
func (g *guard) onError(nc *nats.Conn, sub *nats.Subscription, err error) {
	switch subject := api.SiteIdentity.Subject(); {
	case denies(err, subject):
		g.denials.Deny(subject, fault.New(fault.Denied, "%w", err))
	case denies(err, poolsMessage) && g.reading.Load() > 0:
		g.denials.Deny(poolsMessage, fault.New(fault.Denied, "%w", err))
	case g.report != nil:
		g.report(nc, sub, err)
	}
}

func (g *guard) noteTLS(nc *nats.Conn) {
	if _, err := nc.TLSConnectionState(); err == nil {
		g.secure.Store(true)
	}
}

// Dial implements [nats.CustomDialer].
func (g *guard) Dial(network, address string) (net.Conn, error) {
	conn, err := g.next.Dial(network, address)
	if err != nil || !g.armed.Load() || g.pin.Site().UUID == "" {
		return conn, err
	}
	urls := loginURLs(g.options, address)
	server := ""
	if speaksFirst := !strings.HasPrefix(urls[0], "ws") && !g.options.TLSHandshakeFirst; speaksFirst {
		conn, server, err = peekServer(conn, g.options.Timeout)
	}
	if err == nil && !g.pin.admits(server) {
		// Without an id, the open socket vouches for the server: it would break if another took the address meanwhile.
		err = g.probe(network, address, urls)
		if err == nil && server != "" && !g.pin.admits(server) {
			err = fmt.Errorf("the server at %s has changed meanwhile", address)
		}
		g.tell(server, address, err)
	}
	if err != nil {
		_ = conn.Close() // nothing was sent
		return nil, err
	}
	return conn, nil
}

// probe asks the server at an address for its site, over a connection of its own with the same login. It tries the URLs
// until the server's certificate is valid for one.
func (g *guard) probe(network, address string, urls []string) (err error) {
	o := *g.options
	o.Servers = nil
	o.CustomDialer = dialFunc(func() (net.Conn, error) { return g.next.Dial(network, address) })
	o.SkipHostLookup = true
	o.Secure = o.Secure || g.secure.Load()
	o.AllowReconnect = false
	o.RetryOnFailedConnect = false
	o.IgnoreDiscoveredServers = true
	o.ConnectedCB = nil
	o.DiscoveredServersCB = nil
	o.DisconnectedErrCB = nil
	o.ClosedCB = nil
	for _, o.Url = range urls {
		var nc *nats.Conn
		if nc, err = detour.ConnectWith(o); err == nil {
			err = g.check(nc)
			nc.Close()
		}
		if !errors.As(err, new(x509.HostnameError)) {
			break
		}
	}
	return err
}

// tell reports why a server is not used, because the client library keeps a dialer's errors to itself. It does so once
// for each server, unless the connection expects to hear of each refused login.
func (g *guard) tell(server, address string, err error) {
	isNew := func() bool { return g.refused.Swap(server) != server }
	switch {
	case errors.Is(err, ErrOtherSite) && isNew():
		g.log.Error("the connection stays down until its own site is back", "address", address, "error", err)
	case errors.Is(err, nats.ErrAuthorization) && (g.options.IgnoreAuthErrorAbort || isNew()):
		g.onError(nil, nil, err)
	}
}

// loginURLs returns the URLs with which the client library may log in at an address. A URL has a scheme, perhaps a
// password, and the name that a certificate must have. An address that no URL names was resolved from one of them, or
// announced by a server; its certificate may then have any of their names.
func loginURLs(o *nats.Options, address string) []string {
	var named, announced []string
	for _, one := range slices.Concat(o.Servers, strings.Split(o.Url, ",")) {
		if one = strings.TrimSpace(one); one != "" && !strings.Contains(one, "://") {
			one = "nats://" + one
		}
		u, err := url.Parse(one)
		switch {
		case err != nil || u.Host == "":
			continue
		case u.Host == address:
			return []string{one}
		case net.ParseIP(u.Hostname()) == nil:
			named = append(named, one)
		}
		u.Host = address
		announced = []string{u.String()}
	}
	if announced == nil {
		return []string{"nats://" + address}
	}
	return append(named, announced...)
}

type dialFunc func() (net.Conn, error)

// Dial implements [nats.CustomDialer].
func (f dialFunc) Dial(string, string) (net.Conn, error) { return f() }

// peekServer returns the id in a server's first line, which comes before TLS too. The returned connection, which is
// never nil, yields that line again.
func peekServer(conn net.Conn, timeout time.Duration) (_ net.Conn, id string, err error) {
	if err := conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return conn, "", err
	}
	lines := bufio.NewReaderSize(conn, infoBytesMax)
	line, err := lines.ReadSlice('\n')
	if err != nil {
		return conn, "", err
	}
	var info struct {
		ID string `json:"server_id"`
	}
	if json.Unmarshal(bytes.TrimPrefix(line, []byte("INFO ")), &info) != nil || info.ID == "" {
		return conn, "", nats.ErrNoInfoReceived
	}
	more, _ := lines.Peek(lines.Buffered()) // cannot fail
	return &peekedConn{conn, slices.Concat(line, more)}, info.ID, conn.SetReadDeadline(time.Time{})
}

// peekedConn yields the bytes that were read ahead, and then those of its connection.
type peekedConn struct {
	net.Conn
	ahead []byte
}

// Read implements [net.Conn].
func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.ahead) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.ahead)
	c.ahead = c.ahead[n:]
	return n, nil
}
