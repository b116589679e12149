package nbd

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"
)

// Refused clients are told why, but take no place among the handshakes of those that are admitted.
const (
	refusalsMax    = 32 // at a time; the server closes further connections without a word
	refusalTimeout = 5 * time.Second
)

// turnAway reports whether [Config].Admit refuses a connection. If so, it tells the client why in a goroutine of
// running, and closes the connection. It never blocks.
func (s *Server) turnAway(ctx context.Context, conn net.Conn, running *sync.WaitGroup) bool {
	if s.admits == nil {
		return false
	}
	why := s.admits(conn)
	if why == nil {
		return false
	}
	if !s.refusals.TryAcquire(1) {
		_ = conn.Close() // nothing was sent
		return true
	}
	running.Go(func() {
		defer s.refusals.Release(1)
		defer conn.Close()
		limited, cancel := context.WithTimeout(ctx, refusalTimeout)
		defer cancel()
		// A server without exports speaks the whole handshake, so that each client gets as far as the reason.
		empty := New(Config{Exports: refusal{why}, Log: slog.New(slog.DiscardHandler), TLS: s.tls})
		_, _ = empty.negotiate(ctx, limited, &clientConn{conn: conn, cancel: cancel}) // it cannot succeed
	})
	return true
}

// refusal is the [Exports] of a client that may use none.
type refusal struct{ why error }

func (r refusal) List(context.Context) ([]string, error) { return nil, r.why }

func (r refusal) Open(context.Context, string) (Device, error) { return nil, r.why }
