package natsd

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

// serverLog forwards the server's log. Its notices become debug lines.
type serverLog struct {
	log    *slog.Logger
	limits *limitLog
	frozen chan<- struct{}
	member *Member // nil for a single server
}

func newServerLog(cfg Config) serverLog {
	limits := &limitLog{log: cfg.Log, connections: cfg.connections(), logged: map[string]time.Time{}}
	return serverLog{log: cfg.Log, limits: limits, frozen: cfg.frozen, member: cfg.member}
}

func (l serverLog) Noticef(format string, v ...any) {
	if l.member != nil && jsfile.BeganRoute(format) {
		wait.Wake(l.member.routeBegun)
	}
	l.log.Debug("nats server", "detail", fmt.Sprintf(format, v...))
}

func (l serverLog) Warnf(format string, v ...any) {
	detail := fmt.Sprintf(format, v...)
	l.noteCorruption(detail)
	if !l.limits.reportRoute(detail) {
		l.log.Warn("nats server", "detail", detail)
	}
}

// noteCorruption marks the store of a cluster member as unsound if a line of the server's log says that the server has
// read an invalid record. The server never repairs such a record itself.
func (l serverLog) noteCorruption(detail string) {
	if l.member != nil && jsfile.MetInvalidRecord(detail) {
		l.member.unsound.CompareAndSwap(nil, &unsoundStore{why: "NATS has read an invalid record"})
	}
}

func (l serverLog) Fatalf(format string, v ...any) { l.Errorf(format, v...) }

// Errorf logs an error of the NATS server, and rate-limits the kinds that repeat. The server reports some faults only
// in its log, so Errorf also acts on the text. It marks the store as unsound after an invalid record, and signals
// l.frozen if a shortage has made the server stop storing messages.
func (l serverLog) Errorf(format string, v ...any) {
	detail := fmt.Sprintf(format, v...)
	l.noteCorruption(detail)
	if jsfile.FrozenByShortage(detail) {
		wait.Wake(l.frozen)
	}
	if l.limits.reportLimit(detail) || l.limits.reportRoute(detail) {
		return
	}
	if jsfile.RefusedClient(detail) {
		if l.limits.takeLogSlot(jsfile.WithoutConnection(detail)) { // a client with a revoked key retries without end
			l.log.Warn("nats server refused a connection", "detail", detail) // an unknown client is not a failure of this site
		}
		return
	}
	l.log.Error("nats server", "detail", detail)
}

func (l serverLog) Debugf(string, ...any) {}

func (l serverLog) Tracef(string, ...any) {}

// limitLog replaces the server's log lines about limits, one for each refused connection, by a rate-limited line with a
// hint.
type limitLog struct {
	log         *slog.Logger
	connections int

	mu     sync.Mutex
	logged map[string]time.Time
}

// reportLimit returns whether a line of the server's log is about a reached limit. If so, it logs a replacement, unless
// it did recently.
func (l *limitLog) reportLimit(detail string) bool {
	var why string
	switch {
	case strings.Contains(detail, server.ErrTooManyConnections.Error()):
		why = fmt.Sprintf("all %d connections that NATS may have here are in use: end some, or let the process open more files", l.connections)
	case strings.Contains(detail, syscall.EMFILE.Error()), strings.Contains(detail, syscall.ENFILE.Error()):
		why = "no more files can be opened: let the process open more (LimitNOFILE, ulimit -n)"
	default:
		return false
	}
	if l.takeLogSlot(why) {
		l.log.Error("NATS connections are refused", "why", why)
	}
	return true
}

// reportRoute returns whether a line of the server's log is about a route (a connection to another server) that failed
// or is still missing. The caller then drops the line. The server retries each route every second, so reportRoute logs
// a failure only once in a while, with its likely cause.
func (l *limitLog) reportRoute(detail string) bool {
	why := jsfile.RouteProblem(detail)
	if why != "" && l.takeLogSlot(why) {
		l.log.Warn("no route to another node", "why", why, "detail", detail)
	}
	return why != "" || jsfile.AwaitsRoutes(detail) // [Member.Awaited] names the missing nodes
}

// logReasonsMax bounds the reasons that are remembered, because clients choose some of them.
const logReasonsMax = 1024

// takeLogSlot reports whether a line with the reason why may be logged now. It returns true at most once per
// limitLogInterval for each reason.
func (l *limitLog) takeLogSlot(why string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.logged[why]) < limitLogInterval {
		return false
	}
	if len(l.logged) >= logReasonsMax {
		clear(l.logged)
	}
	l.logged[why] = time.Now()
	return true
}

// startProtected starts a server, and keeps it from deleting a stream that it fails to open. After an error JetStream
// does not run.
func startProtected(srv *server.Server, cfg Config) error {
	if err := finishDeletions(srv, cfg); err != nil {
		return err
	}
	watch := &storeWatch{serverLog: newServerLog(cfg), server: srv}
	setLogger(srv, cfg, watch)
	return cfg.store().Protect(func() (bool, error) {
		srv.Start()
		return srv.JetStreamEnabled(), watch.endOpening()
	})
}

// storeWatch watches the server's log, the only place where it reports errors in opening and reading its store.
type storeWatch struct {
	serverLog
	server *server.Server

	mu          sync.Mutex
	opened      bool // the server is past opening its streams
	openFailure error
	readFailure error
}

// Warnf logs a warning of the NATS server, and watches for two kinds of warning. If a stream fails to open during the
// start, Warnf shuts JetStream down, because a clustered server would recreate the stream empty. If a block file cannot
// be read, Warnf keeps the error for [Server.ReadFailure].
func (w *storeWatch) Warnf(format string, v ...any) {
	w.serverLog.Warnf(format, v...)
	if len(v) == 0 {
		return
	}
	err, _ := v[len(v)-1].(error)
	switch {
	case jsfile.FailedToOpenStream(format) && server.IsNatsErr(err, server.JSStreamStoreFailedF):
		if w.failOpening(fmt.Errorf("open stream %v: %w", v[0], err)) {
			_ = w.server.ShutdownJetStream() // it returns no error
		}
	case jsfile.FailedToLoadBlock(format) && errors.As(err, new(*fs.PathError)):
		w.mu.Lock()
		defer w.mu.Unlock()
		w.readFailure = err
	}
}

// failOpening records a failure to open a stream, and returns true, if it is the first one during the server's start.
func (w *storeWatch) failOpening(err error) (first bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.opened || w.openFailure != nil {
		return false
	}
	w.openFailure = err
	return true
}

// endOpening records that the server has opened its streams, and returns the first failure to open one.
func (w *storeWatch) endOpening() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.opened = true
	return w.openFailure
}

// ReadFailure returns the last system error that the running server has met in reading a block file, or nil. The server
// shows such an error to its clients only as a missing message. So after a read failure, a missing message does not
// prove that the stream is damaged.
func (s *Server) ReadFailure() error {
	w, ok := s.srv().Logger().(*storeWatch)
	if !ok {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.readFailure == nil {
		return nil
	}
	return fault.New(fault.NotReady, "NATS cannot read its store, which was left unchanged: %w", vfs.ExplainFileLimit(w.readFailure))
}
