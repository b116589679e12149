package gateway

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

const (
	// connectDelay is the delay between attempts to reach a site. It is short because a guest is waiting.
	connectDelay = 50 * time.Millisecond
	// queryTimeout bounds a request that is served from memory.
	queryTimeout = time.Second
)

// Site has the fields of [bus.Config] that are needed to reach a site.
type Site struct{ URL, Creds, CA string }

// site is the NATS connection to one site.
type site struct {
	Site
	conn    atomic.Pointer[nats.Conn]
	lastErr atomic.Pointer[error] // why there is no connection
	lost    wait.Signal           // notified when the connection is lost
}

// maintain keeps the site connected until ctx ends.
func (s *site) maintain(ctx context.Context, name string, log *slog.Logger) {
	for delay := connectDelay; ctx.Err() == nil; delay = min(2*delay, 5*connectDelay) {
		closed := make(chan struct{})
		b, err := bus.Connect(bus.Config{Name: "tidemark client " + name, URL: s.URL, Creds: s.Creds, CA: s.CA, Log: log, Options: []nats.Option{
			nats.ReconnectWait(connectDelay), nats.ReconnectJitter(connectDelay, connectDelay),
			nats.DisconnectErrHandler(func(*nats.Conn, error) { s.lost.Notify() }),
			nats.ClosedHandler(func(*nats.Conn) { close(closed) }),
		}})
		if err != nil {
			s.lastErr.Store(&err)
			wait.Sleep(ctx, delay)
			continue
		}
		s.conn.Store(b.Conn())
		s.lastErr.Store(&err)
		select {
		case <-closed: // the server has refused it for good
		case <-ctx.Done():
			b.Close()
		}
	}
}

// connection returns the NATS connection, or an error while it is down.
func (s *site) connection() (*nats.Conn, error) {
	if nc := s.conn.Load(); nc != nil && nc.IsConnected() {
		return nc, nil
	}
	lastErr := s.lastErr.Load()
	switch {
	case lastErr == nil || *lastErr == nil:
		return nil, fault.New(fault.Timeout, "no connection to NATS at %s", redact.URL(s.URL))
	case errors.Is(*lastErr, nats.ErrAuthorization):
		return nil, fault.New(fault.Denied, "%w: give other credentials with --creds", *lastErr)
	}
	return nil, fault.New(fault.Timeout, "%w", *lastErr)
}

// down reports whether the site was tried, and has no connection.
func (s *site) down() bool {
	if s.lastErr.Load() == nil {
		return false
	}
	_, err := s.connection()
	return err != nil
}

// reconnectIfSilent switches from an unresponsive server to another, sooner than the NATS client would.
func (s *site) reconnectIfSilent() {
	if nc, err := s.connection(); err == nil && nc.FlushTimeout(queryTimeout/2) != nil {
		_ = nc.ForceReconnect() // fails only for a closed connection
	}
}

// resolve returns the id of a directory, if it is primary at the site.
func (s *site) resolve(ctx context.Context, nc *nats.Conn, name events.DirectoryName) (events.DirectoryID, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	d, err := rpc.Call[api.Directory](ctx, nc, api.DirectoryResolve, name)
	if err == nil && d.Role != events.Master {
		return "", fault.New(fault.NotPrimary, "%s is not primary at %s", name, redact.URL(s.URL))
	}
	return d.ID, err
}

// images lists the images of those primaries of the site that reply.
func (s *site) images(ctx context.Context) (names []string, err error) {
	nc, err := s.connection()
	if err != nil {
		return nil, err
	}
	all, err := rpc.CallParts[[]api.Directory](ctx, nc, api.DirectoryList, api.PoolFilter{})
	for _, d := range all {
		if d.Role != events.Master {
			continue
		}
		images, _ := rpc.Call[[]api.Image](ctx, nc, api.HostSubject(d.ID, api.ImageList), api.Nothing{})
		for _, image := range images {
			for _, name := range image.Names {
				names = append(names, events.DirectoryName{Pool: d.Pool, Path: d.Path}.Join(name))
			}
		}
	}
	return names, err
}
