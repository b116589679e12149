package natsd

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// Relay serves the clients of a second listener until stop is called, which closes it. The server has only one listener
// of its own, so they get in-process connections: they need a key like all others, but may go without TLS. They may use
// half of the server's connections, because those cannot be evicted.
func (s *Server) Relay(l net.Listener) (stop func()) {
	var running sync.WaitGroup
	stopped, slots := make(chan struct{}), make(chan struct{}, max(s.limit/2, 1))
	running.Go(func() {
		for {
			client, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			} else if err != nil { // the process has no free descriptor
				time.Sleep(addressPollInterval)
				continue
			}
			select {
			case slots <- struct{}{}:
				running.Go(func() { s.relay(client, stopped); <-slots })
			default:
				_ = client.Close() // as the server does at its limit
			}
		}
	})
	return func() {
		_ = l.Close() // nothing is buffered
		close(stopped)
		running.Wait()
	}
}

// relay copies between a client and the server until one of them closes its connection, or stopped is closed.
func (s *Server) relay(client net.Conn, stopped <-chan struct{}) {
	server, err := s.Dial()
	if err != nil { // it is restarting, and the client retries
		_ = client.Close()
		return
	}
	var copying sync.WaitGroup
	ended := make(chan struct{}, 2)
	for _, way := range [][2]net.Conn{{client, server}, {server, client}} {
		copying.Go(func() {
			_, _ = io.Copy(way[0], way[1]) // both ends see the connection close
			ended <- struct{}{}
		})
	}
	select {
	case <-ended:
	case <-stopped:
	}
	_, _ = client.Close(), server.Close()
	copying.Wait()
}
