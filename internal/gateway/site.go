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
	connectWait = 50 * time.Millisecond
	// queryTimeout bounds a request that is served from memory.
	askTime = time.Second
)

// Site has the fields of [bus.Config] that are needed to reach a site.
type Site struct{ URL, Creds, CA string }

// site is the NATS connection to one site.
type site struct {
	Site
	conn    atomic.Pointer[nats.Conn]
	trouble atomic.Pointer[error] // why there is no connection
	cut     wait.Signal           // notified when the connection is lost
}

// maintain keeps the site connected until ctx ends.
func (s *site) keep(ctx context.Context, name string, log *slog.Logger) {
	for delay := connectWait; ctx.Err() == nil; delay = min(2*delay, 5*connectWait) {
		closed := make(chan struct{})
		b, err := bus.Connect(bus.Config{Name: "tidemark client " + name, URL: s.URL, Creds: s.Creds, CA: s.CA, Log: log, Options: []nats.Option{
			nats.ReconnectWait(connectWait), nats.ReconnectJitter(connectWait, connectWait),
			nats.DisconnectErrHandler(func(*nats.Conn, error) { s.cut.Notify() }),
			nats.ClosedHandler(func(*nats.Conn) { close(closed) }),
		}})
		if err != nil {
			s.trouble.Store(&err)
			wait.Sleep(ctx, delay)
			continue
		}
		s.conn.Store(b.Conn())
		s.trouble.Store(&err)
		select {
		case <-closed: // the server has refused it for good
		case <-ctx.Done():
			b.Close()
		}
	}
}

// connection returns the NATS connection, or an error while it is down.
func (s *site) reach() (*nats.Conn, error) {
	if nc := s.conn.Load(); nc != nil && nc.IsConnected() {
		return nc, nil
	}
	trouble := s.trouble.Load()
	switch {
	case trouble == nil || *trouble == nil:
		return nil, fault.New(fault.Timeout, "no connection to NATS at %s", redact.URL(s.URL))
	case errors.Is(*trouble, nats.ErrAuthorization):
		return nil, fault.New(fault.Denied, "%w: give other credentials with --creds", *trouble)
	}
	return nil, fault.New(fault.Timeout, "%w", *trouble)
}

// down reports whether the site was tried, and has no connection.
func (s *site) down() bool {
	if s.trouble.Load() == nil {
		return false
	}
	_, err := s.reach()
	return err != nil
}

// reconnectIfSilent switches from an unresponsive server to another, sooner than the NATS client would.
func (s *site) doubt() {
	if nc, err := s.reach(); err == nil && nc.FlushTimeout(askTime/2) != nil {
		_ = nc.ForceReconnect() // fails only for a closed connection
	}
}

// resolve returns the id of a directory, if it is primary at the site.
func (s *site) resolve(ctx context.Context, nc *nats.Conn, name events.DirectoryName) (events.DirectoryID, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	d, err := rpc.Call[api.Directory](ctx, nc, api.DirectoryResolve, name)
	if err == nil && d.Role != events.Master {
		return "", fault.New(fault.NotPrimary, "%s is not primary at %s", name, redact.URL(s.URL))
	}
	return d.ID, err
}

// images lists the images of those primaries of the site that reply.
func (s *site) images(ctx context.Context) (names []string, err error) {
	nc, err := s.reach()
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
