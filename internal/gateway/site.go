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
	// connectWait is how often a site that is away is tried. A guest waits meanwhile.
	connectWait = 50 * time.Millisecond
	// askTime bounds a question that is answered from memory.
	askTime = time.Second
)

// Site says how to reach a site: the fields of [bus.Config].
type Site struct{ URL, Creds, CA string }

// site is the connection to one.
type site struct {
	Site
	conn    atomic.Pointer[nats.Conn]
	trouble atomic.Pointer[error] // why there is none
	cut     wait.Signal           // rung when it is lost
}

// keep keeps the site connected until ctx ends.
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

// reach returns the connection while it stands.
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

// doubt leaves a server that has fallen silent for another one, sooner than the connection would by itself.
func (s *site) doubt() {
	if nc, err := s.reach(); err == nil && nc.FlushTimeout(askTime/2) != nil {
		_ = nc.ForceReconnect() // it fails only for one that is closed
	}
}

// resolve returns a directory that is primary at the site.
func (s *site) resolve(ctx context.Context, nc *nats.Conn, name events.DirectoryName) (events.DirectoryID, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	d, err := rpc.Call[api.Directory](ctx, nc, api.DirectoryResolve, name)
	if err == nil && d.Role != events.Master {
		return "", fault.New(fault.NotPrimary, "%s is not primary at %s", name, redact.URL(s.URL))
	}
	return d.ID, err
}

// images names the images of the site's primaries, as far as they answer.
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
