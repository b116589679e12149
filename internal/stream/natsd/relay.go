package natsd

import (
	"io"
	"net"
	"sync"
	"time"
)

// lastWriteTimeout is how long a client may take to read what the server has sent before it closed the connection.
const lastWriteTimeout = 10 * time.Second

// Relay serves the clients of a second listener, until the returned stop is called, which closes that listener. The
// NATS server has only one listener of its own, so each client is relayed over an in-process connection. Such clients
// need a key like all others, but may connect without TLS. They may take only half of the server's connection limit,
// because in-process connections are never evicted to make room for the site's own services.
func (s *Server) Relay(l net.Listener) (stop func()) {
	var running sync.WaitGroup
	stopped := make(chan struct{})
	slots := make(chan struct{}, max(s.limit/2, 1))
	running.Go(func() {
		acceptAll(l, func(client net.Conn) {
			select {
			case slots <- struct{}{}:
				running.Go(func() {
					s.relay(client, stopped)
					<-slots
				})
			default:
				_ = client.Close() // as the server does at its limit
			}
		})
	})
	return func() {
		_ = l.Close() // nothing is buffered
		close(stopped)
		running.Wait()
	}
}

// relay connects a client with the server.
func (s *Server) relay(client net.Conn, stopped <-chan struct{}) {
	server, err := s.Dial()
	if err != nil { // it is restarting, and the client retries
		_ = client.Close()
		return
	}
	splice(client, server, stopped)
}

// splice copies both ways, and closes both connections when one has ended or stopped is closed.
func splice(client, server net.Conn, stopped <-chan struct{}) {
	var copying sync.WaitGroup
	delivered := make(chan struct{})
	copying.Go(func() {
		_, _ = io.Copy(server, client) // both ends see the connection close
		// The other direction may still hold the server's reason for closing, such as a refused key.
		_ = server.Close()
		_ = client.SetWriteDeadline(time.Now().Add(lastWriteTimeout))
	})
	copying.Go(func() {
		_, _ = io.Copy(client, server)
		close(delivered)
	})
	select {
	case <-delivered:
	case <-stopped:
	}
	_ = client.Close()
	_ = server.Close()
	copying.Wait()
}
