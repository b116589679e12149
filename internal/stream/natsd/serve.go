package natsd

import (
	"errors"
	"net"
	"time"
	"unsafe" // also for go:linkname

	"github.com/nats-io/nats-server/v2/server"
)

// createClient is the unexported method that the NATS server calls for each connection to its own listener. It is
// linked here because the server has no option for a second listener.
//
//go:linkname createClient github.com/nats-io/nats-server/v2/server.(*Server).createClient
func createClient(s *server.Server, conn net.Conn) unsafe.Pointer

// Serve hands the connections of a further listener to the NATS server, until the returned stop is called, which closes
// that listener. The server treats these connections like those of its own listener: they have the same TLS, limits and
// speed, and they end with the server. That is the difference from [Server.Relay].
func (s *Server) Serve(l net.Listener) (stop func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		acceptAll(l, func(conn net.Conn) {
			go createClient(s.srv(), conn) // it waits for the TLS handshake, and closes conn if the server has stopped
		})
	}()
	return func() { _ = l.Close(); <-done } // a listener buffers no data, so an error of Close loses nothing
}

// acceptAll calls serve for each connection, until the listener is closed.
func acceptAll(l net.Listener, serve func(net.Conn)) {
	for {
		switch conn, err := l.Accept(); {
		case err == nil:
			serve(conn)
		case errors.Is(err, net.ErrClosed):
			return
		default: // the process has no free descriptor
			time.Sleep(addressPollInterval)
		}
	}
}

// SetNotListening sets why other hosts cannot reach the server, for its report. An empty reason means that they can.
func (s *Server) SetNotListening(reason string) { s.notListening.Store(reason) }
