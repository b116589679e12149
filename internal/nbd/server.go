package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
)

// Keys of log attributes.
const (
	keyClient = "client"
	keyExport = "export"
	keyError  = "error"
)

// Config configures a server.
type Config struct {
	Exports    Exports
	Log        *slog.Logger
	Limits     Limits
	Registerer prometheus.Registerer // for one server only; if nil, the metrics are not exported
	// TLS has the server's certificate, and the authority for client certificates if those are required. Nil disables TLS.
	// With it, TLS is optional on unix sockets and required on all others.
	TLS *tls.Config
	// Admit returns why a new connection is refused, as a [fault.Error] for the client, or nil. It must not block. If it is
	// nil, every connection is admitted.
	Admit func(net.Conn) error
	// HangsUp makes a stopping server close its connections without answering. A client that reconnects then resends its
	// requests, whereas it would pass an ESHUTDOWN on to its user.
	HangsUp bool
	// Memory lowers Limits to the budget of the process. It may be nil.
	Memory *memory.Guard
	Spool  Spool
	// Private answers [wire.OptPrivate], and may be nil. If it returns a device, the connection enters transmission.
	Private func(ctx context.Context, request []byte) (reply []byte, _ Device)
	// Confine returns the scope of a new connection's client, or nil if the client may use everything. It may block until
	// ctx ends, and may be nil. A client with a scope cannot use Private.
	Confine func(ctx context.Context, conn net.Conn) Scope
}

// Server serves exports to NBD clients.
type Server struct {
	exports  Exports
	log      *slog.Logger
	limits   Limits
	tls      *tls.Config // nil: none
	admits   func(net.Conn) error
	hangsUp  bool
	private  func(context.Context, []byte) ([]byte, Device)
	confine  func(context.Context, net.Conn) Scope
	metrics  *metrics
	buffers  buffers
	requests sync.Pool

	refusals     *semaphore.Weighted // of refused clients that are being told why
	admission    *admission
	budget       *budget
	spool        *spool
	shares       shares
	largeSockets *semaphore.Weighted // of sockets with a large buffer
}

// New returns a server. Call [Server.Serve] to accept connections.
func New(c Config) *Server {
	l := c.Limits.withDefaults().within(c.Memory.Budget())
	return &Server{
		exports:      c.Exports,
		log:          c.Log,
		limits:       l,
		tls:          c.TLS,
		admits:       c.Admit,
		hangsUp:      c.HangsUp,
		refusals:     semaphore.NewWeighted(refusalsMax),
		private:      c.Private,
		confine:      c.Confine,
		metrics:      newMetrics(c.Registerer),
		admission:    newAdmission(l),
		budget:       newBudget(l),
		spool:        newSpool(c.Spool, 2*l.BytesTotal),
		shares:       shares{byDirectory: map[string]*share{}},
		largeSockets: semaphore.NewWeighted(int64(l.largeSockets)),
		buffers:      buffers{guard: c.Memory, pooledMax: memory.Cap(largestPayload, c.Memory.Budget().Requests/pooledPart)},
	}
}

// Serve accepts connections until ctx ends or the listener fails, and returns when every session that it started has
// ended. It closes the listener. It may be called for several listeners at a time. When ctx ends, new requests get
// ESHUTDOWN, those in flight are finished (see [Limits]), and Serve returns nil.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	var sessions sync.WaitGroup
	defer sessions.Wait()
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	defer func() {
		if stop() { // otherwise the end of ctx has closed it
			_ = l.Close()
		}
	}()

	backoff := wait.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for {
		conn, err := l.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept NBD connections: %w", err)
		case err != nil:
			// Most likely there is no file descriptor left. Retry: other connections will end and free theirs.
			s.log.Warn("accepting an NBD connection failed", keyError, err)
			if !wait.Sleep(ctx, backoff.Next()) {
				return nil
			}
			continue
		}

		backoff.Reset()
		if s.turnAway(ctx, conn, &sessions) {
			continue
		}
		handshakeCtx, cancel := context.WithTimeout(ctx, s.limits.HandshakeTimeout)
		c := &clientConn{conn: conn, origin: originOf(conn), cancel: cancel}
		if !s.admit(c) {
			c.abort()
			continue
		}
		sessions.Go(func() { s.serveConn(ctx, handshakeCtx, c) })
	}
}

// admit reports whether a new connection may begin its handshake. If too many handshakes are in progress, it makes room
// by closing one of their connections. It never blocks.
func (s *Server) admit(c *clientConn) bool {
	evicted, ok := s.admission.admit(c)
	if !ok {
		s.reportFull(c.conn)
		return false
	}
	if evicted != nil {
		s.metrics.evicted.Inc()
		s.log.Debug("closed an NBD connection in handshake to admit another", keyClient, evicted.conn.RemoteAddr().String())
		evicted.abort()
	}
	return true
}

// reportFull counts and logs that a client was refused because of the limits.
func (s *Server) reportFull(conn net.Conn) {
	s.metrics.refused.Inc()
	s.log.Warn("refused an NBD connection: too many are open", keyClient, conn.RemoteAddr().String(), "most", s.limits.Connections)
}

// serveConn serves one connection from handshake to close. handshakeCtx is ctx with the deadline of the handshake.
func (s *Server) serveConn(ctx, handshakeCtx context.Context, c *clientConn) {
	conn := c.conn
	s.metrics.connections.Inc()
	defer func() {
		c.abort()
		s.admission.release(c)
		s.metrics.connections.Dec()
	}()
	log := s.log.With(keyClient, conn.RemoteAddr().String())
	if tcp, ok := conn.(*net.TCPConn); ok {
		// The outbox batches replies, so the kernel must not delay them. This is Go's default, but the latency of every
		// client depends on it.
		_ = tcp.SetNoDelay(true)
	}

	result, err := s.handshake(ctx, handshakeCtx, c)
	switch {
	case errors.Is(err, errAborted), errors.Is(err, errEvicted), errors.Is(err, io.EOF):
		return
	case err != nil:
		log.Info("an NBD handshake failed", keyError, err)
		return
	}
	log = log.With(keyExport, result.info.Name)
	log.Debug("an NBD session began")
	newSession(s, result).run(ctx, log)
	sendCloseNotify(result.conn)
}

// handshake performs the NBD handshake on a connection, for as long as handshakeCtx allows. It returns errEvicted if
// the server has closed the connection meanwhile to make room for a newer one. After a successful handshake, that can
// no longer happen.
func (s *Server) handshake(ctx, handshakeCtx context.Context, c *clientConn) (*negotiated, error) {
	result, err := s.negotiate(ctx, handshakeCtx, c)
	if s.admission.isEvicted(c) {
		return nil, errEvicted
	}
	return result, err
}

// negotiate performs the NBD handshake on a connection, and returns the open device with the agreed parameters. The
// handshake's I/O fails at the deadline of handshakeCtx, or at once when ctx ends because the server stops. The
// returned connection has no deadline.
func (s *Server) negotiate(ctx, handshakeCtx context.Context, c *clientConn) (*negotiated, error) {
	conn := c.conn
	deadline, _ := handshakeCtx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) }) // a deadline in the past interrupts I/O
	defer stop()

	h := &handshake{server: s, conn: conn, startSession: func(export string) error { return s.admission.startSession(c, export) }}
	if s.confine != nil {
		h.scope = s.confine(handshakeCtx, conn)
	}
	result, err := h.run(handshakeCtx)
	if err != nil {
		return nil, err
	}
	stop()
	// If ctx has ended, the session notices that and ends cleanly.
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, errors.Join(err, result.dev.Close(handshakeCtx))
	}
	return result, nil
}

// newRequest returns a fresh request of a session.
func (s *Server) newRequest(owner *session) *request {
	r, ok := s.requests.Get().(*request)
	if !ok {
		r = new(request)
		r.done = r.complete
	}
	r.session = owner
	r.started = time.Now()
	return r
}

// recycle resets requests whose replies have been sent, and puts them and their buffers back into the pools.
func (s *Server) recycle(rs []*request) {
	for _, r := range rs {
		s.buffers.put(r.buf)
		if r.long {
			r.session.longStatus.Add(-1)
		}
		r.session = nil
		r.buf = nil
		r.reply = nil
		r.weight = 0
		r.hasData = false
		r.unread = 0
		r.unframed = 0
		r.long = false
		r.atDevice = false
		s.requests.Put(r)
	}
}
