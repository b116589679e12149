package nbd

import (
	"context"
	"net"
)

type clientKey struct{}

// Client returns the client's address, for display, from the context of [Exports.Open]. For any other context it
// returns "".
func Client(ctx context.Context) string {
	client, _ := ctx.Value(clientKey{}).(string)
	return client
}

func clientOf(conn net.Conn) string {
	if socket, ok := conn.LocalAddr().(*net.UnixAddr); ok { // its clients have no address of their own
		return "unix:" + socket.Name
	}
	return conn.RemoteAddr().String()
}
