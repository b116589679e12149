package natsd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/wait"
)

const (
	// addressTimeout is how long a start waits for an address that is in use, perhaps only briefly. A process that is
	// exiting holds it, and so does a forked child, which has a copy of the last server's listener until its exec.
	addressTimeout      = 5 * time.Second
	addressPollInterval = 20 * time.Millisecond
	// listenTries is above one because the address may be taken between the check and the server's own listen.
	listenTries = 3
)

// listen starts a server, and returns when it accepts connections.
func listen(ctx context.Context, cfg Config, own *keys.Key, auth *authenticator) (*server.Server, error) {
	for try := 1; ; try++ {
		opts, err := options(cfg, own)
		if err != nil {
			return nil, err
		}
		if err := awaitAddress(ctx, cfg.Listen, "NATS clients"); err != nil {
			return nil, err
		}
		opts.CustomClientAuthentication = auth

		srv, err := server.NewServer(opts)
		if err != nil {
			return nil, fmt.Errorf("set up NATS server: %w", err)
		}
		auth.attach(srv)
		if err := startServer(srv, cfg, opts); err != nil { // Start returns after it has tried to listen
			shutDown(srv)
			return nil, err
		}
		if srv.Addr() != nil || (cfg.noListener && srv.ReadyForConnections(addressTimeout)) {
			return srv, nil
		}

		shutDown(srv)
		// Another process may have taken the address since awaitAddress found it free, so try again.
		if try == listenTries {
			return nil, fmt.Errorf("NATS server on %s with store %s did not start: its log says why", cfg.Listen, cfg.Dir)
		}
	}
}

// awaitAddress waits until a TCP address is free to listen on, for at most addressTimeout. The parameter callers, such
// as "NATS clients", says in an error what the address is for.
func awaitAddress(ctx context.Context, address, callers string) error {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	for {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
		if err == nil {
			return l.Close()
		}
		err = fmt.Errorf("listen for %s: %w", callers, err)
		if !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
		if !wait.Sleep(ctx, addressPollInterval) {
			return err
		}
	}
}

const (
	// connectionsMax is far above what a site needs: some for each peer, and one for each of
	// its processes, commands and programs.
	connectionsMax = 16 << 10
	// Connections may use 1/connectionsPart of the process's file descriptors. The rest are for images, journals and NBD
	// clients.
	connectionsPart = 4
	// evictionBatch is how many connections are closed when the site itself needs one: evicted clients reconnect, and may
	// be faster than the site.
	evictionBatch = 16
	// limitLogInterval is how often a reached limit is logged.
	limitLogInterval = time.Minute
)

// connectionsFor returns the server's connection limit for a given limit of open files.
func connectionsFor(files uint64) int { return int(min(files/connectionsPart, connectionsMax)) }

// filesMax is how many files this process may open. Go has raised it as far as it can be.
func filesMax() uint64 {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return connectionsPart * connectionsMax // unknown: only connectionsMax applies
	}
	return limit.Cur
}

// Connections returns the number of open connections, and their limit.
func (s *Server) Connections() (open, limit int) { return s.srv().NumClients(), s.limit }

// inProcessProvider connects the site's own services, even at the connection limit.
type inProcessProvider struct{ *Server }

// InProcessConn implements [nats.InProcessConnProvider].
func (s inProcessProvider) InProcessConn() (net.Conn, error) {
	if open, limit := s.Connections(); open >= limit {
		s.evictConnections()
	}
	return s.srv().InProcessConn()
}

// reconnecting is a [nats.Option] by which an in-process connection moves to a restarted server as soon as that runs.
func reconnecting(o *nats.Options) error {
	o.AllowReconnect = true
	o.MaxReconnect = -1
	o.CustomReconnectDelayCB = func(int) time.Duration { return addressPollInterval }
	return nil
}

// evictConnections makes room for the site's own services when the server is at its connection limit. It closes the
// newest network connections, at most evictionBatch of them. Those most likely belong to a flood, because peers and the
// site's other processes connected earlier.
func (s *Server) evictConnections() {
	all, err := s.srv().Connz(&server.ConnzOptions{Limit: s.limit, Sort: server.ByCid})
	if err != nil {
		return // the server refuses the connection, and the client retries
	}
	ended := 0
	for _, c := range slices.Backward(all.Conns) {
		if overSocket := c.Port != 0; !overSocket {
			continue
		}
		if s.srv().DisconnectClientByID(c.Cid) == nil { // otherwise it has just closed
			ended++
		}
		if ended == evictionBatch {
			break
		}
	}
	s.cfg.Log.Warn("NATS connections were ended to make room for the site's own", "ended", ended, "limit", s.limit)
}
