package natsd

// This file keeps other users of the machine from the listeners and routes of a server that asks for no key.

import (
	"errors"
	"fmt"
	"net"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/stream/natsd/jsfile"
)

// refusalTimeout bounds the write that tells a client why it is refused.
const refusalTimeout = time.Second

// userCheck admits a connection by the user at its other end. It is also the [server.Authentication] of routes without a
// secret.
type userCheck func(net.Conn) error

// Check implements [server.Authentication]. The server calls it at CONNECT, and takes no other operation before that.
func (admit userCheck) Check(c server.ClientAuthentication) bool {
	conn := socketOf(c)
	if conn == nil {
		return false
	}
	why := admit(conn)
	if why != nil {
		// The server's own refusal gives no reason. Clients know a refusal by its first words, and read only this one.
		_ = conn.SetWriteDeadline(time.Now().Add(refusalTimeout)) // the connection ends in any case
		_, _ = fmt.Fprintf(conn, "-ERR 'Authorization Violation: %s'\r\n", strings.Join(strings.Fields(why.Error()), " "))
	}
	return why == nil
}

// socketOf returns the connection of a client or route, or nil if it is closed. The server offers only the remote address,
// and another user can have that address a moment later. So socketOf reads the server's private fields.
func socketOf(c server.ClientAuthentication) net.Conn {
	mu, socket := privateField[sync.RWMutex](c, "mu"), privateField[net.Conn](c, "nc")
	if mu == nil || socket == nil {
		return nil
	}
	mu.RLock()
	defer mu.RUnlock()
	return *socket
}

// privateField returns the address of a field of the struct that owner points to, or nil if it has no such field of type T.
func privateField[T any](owner any, name string) *T {
	field := reflect.ValueOf(owner).Elem().FieldByName(name)
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return nil
	}
	return (*T)(field.Addr().UnsafePointer())
}

// setLogger gives a server its log. If its routes have no secret, the log also checks those that the server dials.
func setLogger(srv *server.Server, cfg Config, log server.Logger) {
	checksRoutes := cfg.Cluster != nil && cfg.Cluster.Secret == "" && !cfg.LocalUsers.All
	if checksRoutes {
		log = dialCheck{Logger: log, server: srv, rule: cfg.LocalUsers, limits: newServerLog(cfg).limits}
	}
	srv.SetLoggerV2(log, checksRoutes, false, false)
}

// dialCheck closes the routes that the server has dialed to a listener of a user that is not admitted. Any user can listen
// at the address of a stopped node, and a route has all permissions. The server has no callback for a route that it dials,
// but logs a debug line while it holds the route's lock, before it has read or written anything.
type dialCheck struct {
	server.Logger
	server *server.Server
	rule   localusers.Rule
	limits *limitLog
}

// Debugf implements [server.Logger].
func (d dialCheck) Debugf(format string, _ ...any) {
	id, dialed := jsfile.DialedRoute(format)
	if !dialed {
		return
	}
	conn := d.lockedSocket(id)
	peer, err := awaitAccept(conn)
	if err == nil && d.rule.Admits(peer.User) {
		return
	}
	_ = conn.Close() // the server dials again
	if err != nil {  // the other node hangs, or has just stopped
		return
	}
	why := fmt.Sprintf("%s listens at %s, and this node admits only %s: if that is a node, admit a group of its user with --allow-group",
		localusers.Describe(peer.User), conn.RemoteAddr(), d.rule)
	if d.limits.takeLogSlot(why) {
		d.limits.log.Warn("no route to another node", "why", why)
	}
}

// lockedSocket returns the connection of a new route whose lock the caller holds.
func (d dialCheck) lockedSocket(id uint64) net.Conn {
	mu := privateField[sync.Mutex](d.server, "grMu")
	mu.Lock()
	defer mu.Unlock()
	route := reflect.ValueOf(d.server).Elem().FieldByName("grTmpClients").MapIndex(reflect.ValueOf(id))
	return *(*net.Conn)(route.Elem().FieldByName("nc").Addr().UnsafePointer())
}

// awaitAccept returns the other end of a dialed connection, which has no user until its process has accepted it.
func awaitAccept(conn net.Conn) (sockpeer.Socket, error) {
	deadline := time.Now().Add(infoTimeout)
	for delay := time.Millisecond; ; delay = min(2*delay, addressPollInterval) {
		peer, err := sockpeer.OfTCP(conn)
		if !errors.Is(err, sockpeer.ErrClosed) || time.Now().After(deadline) {
			return peer, err
		}
		time.Sleep(delay)
	}
}
