package natsd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"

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

// listen starts a server that accepts connections.
func listen(ctx context.Context, cfg Config, own *keys.Key, auth *authenticator) (*server.Server, error) {
	for try := 1; ; try++ {
		opts, err := options(cfg, own)
		if err != nil {
			return nil, err
		}
		if err := awaitAddress(ctx, cfg.Listen); err != nil {
			return nil, err
		}
		if cfg.Auth {
			opts.CustomClientAuthentication = auth
		}
		srv, err := server.NewServer(opts)
		if err != nil {
			return nil, fmt.Errorf("set up NATS server: %w", err)
		}
		auth.attach(srv)
		if err := openPinned(srv, cfg, func() { startWithheld(cfg, opts, srv.Start) }); err != nil { // has tried to listen when it returns
			shutDown(srv)
			return nil, err
		}
		if srv.Addr() != nil || cfg.noListener && srv.ReadyForConnections(addressTimeout) {
			return srv, nil
		}
		shutDown(srv)
		if try == listenTries {
			return nil, fmt.Errorf("NATS server on %s with store %s did not start: its log says why", cfg.Listen, cfg.Dir)
		}
	}
}

// awaitAddress waits until an address is free, for at most addressTimeout.
func awaitAddress(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	for {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
		if err == nil {
			return l.Close()
		}
		err = fmt.Errorf("listen for NATS clients: %w", err)
		if !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
		if !wait.Sleep(ctx, addressPollInterval) {
			return err
		}
	}
}
