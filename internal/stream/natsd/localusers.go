package natsd

// This file keeps other users of the machine from the listeners of a server that asks for no key.

import (
	"fmt"
	"net"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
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
