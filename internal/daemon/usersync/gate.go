package usersync

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
)

const (
	// The pauses between attempts to log in with a receipt. A server logs each refusal.
	receiptDelayMin = 50 * time.Millisecond
	receiptDelayMax = 5 * time.Second
	// reloadTimeout is how long a server may take to load its users before the gate counts as down.
	reloadTimeout = 10 * time.Second
)

// RunGate keeps the users of an external NATS server in step with the control streams, like [Run], and runs the
// guestbook, until ctx ends. Once permitted is closed, it also answers which keys the server admits.
//
// A signal does not tell whether the server has loaded a file: it may be invalid, or another server's. So each list of
// users has a new key without permissions, the receipt. The server that admits it has loaded that list.
func RunGate(ctx context.Context, cfg Config, server Server, permitted <-chan struct{}) error {
	g := &gate{Config: cfg, server: server, written: make(chan struct{}, 1)}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return cfg.Guestbook.Run(ctx) })
	group.Go(func() error { return Run(ctx, cfg, g) })
	group.Go(func() error { return g.confirm(ctx) })
	group.Go(func() error {
		if !wait.Receive(ctx, permitted) {
			return nil
		}
		handlers := append(cfg.Guestbook.Handlers(g.amend), api.AccessAdmitted.Handle(g.answer))
		stop, err := rpc.Serve(ctx, cfg.Bus.Conn(), cfg.Log, handlers...)
		if err != nil {
			return fmt.Errorf("answer requests about keys: %w", err)
		}
		defer stop()
		<-ctx.Done()
		return nil
	})
	return group.Wait()
}

// gate finds out which users an external server has loaded.
type gate struct {
	Config
	server  Server
	written chan struct{} // wakes confirm

	mu      sync.Mutex
	users   []grants.User // the newest list
	receipt *keys.Key     // of that list; nil if it could not be written
	login   *nats.Conn    // with that receipt; nil while the server is not known to have the list
	name    string        // of the server, at the last login
	since   time.Time     // when login became nil
}

// SetUsers implements [Server].
func (g *gate) SetUsers(users []grants.User) error {
	receipt, err := keys.New()
	if err != nil {
		return err
	}
	g.mu.Lock()
	g.logOut()
	g.receipt = nil
	g.mu.Unlock()
	if err := g.server.SetUsers(append(slices.Clip(users), grants.Grant{Name: "the gate's receipt"}.User(receipt.Public()))); err != nil {
		return err
	}
	g.mu.Lock()
	g.users = users
	g.receipt = receipt
	g.mu.Unlock()
	wait.Wake(g.written)
	return nil
}

// logOut ends the login with the receipt. The caller holds mu.
func (g *gate) logOut() {
	if g.login != nil {
		g.login.Close()
		g.login = nil
		g.since = time.Now()
	}
}

// confirm stays logged in with the newest receipt, until ctx ends. It logs in again after the server has restarted.
func (g *gate) confirm(ctx context.Context) error {
	_, options, err := g.Bus.ConnectOptions()
	if err != nil {
		return err
	}
	options = append(options, nats.Name("tidemark gate, receipt"), nats.NoReconnect(),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), nats.ClosedHandler(func(*nats.Conn) { wait.Wake(g.written) }))
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.logOut()
	}()

	last := "" // the address of the server at the last login
	for wait.Receive(ctx, g.written) {
		backoff := wait.Backoff{First: receiptDelayMin, Max: receiptDelayMax}
		for receipt := g.unconfirmed(); receipt != nil; receipt = g.unconfirmed() {
			select {
			case <-g.written: // a newer list
				backoff = wait.Backoff{First: receiptDelayMin, Max: receiptDelayMax}
				continue
			case <-time.After(backoff.Next()):
			case <-ctx.Done():
				return nil
			}
			addresses := g.Bus.Conn().Servers() // in a cluster, one of them has this gate's file
			if i := slices.Index(addresses, last); i > 0 {
				addresses[0], addresses[i] = addresses[i], addresses[0]
			}
			for _, address := range addresses {
				if nc, err := detour.Connect(address, slices.Concat(options, receipt.Options())...); err == nil {
					g.loggedIn(nc, receipt)
					last = address
					break
				}
			}
		}
	}
	return nil
}

// unconfirmed returns the newest receipt, or nil if there is none or the gate is logged in with it.
func (g *gate) unconfirmed() *keys.Key {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.login != nil && !g.login.IsClosed() {
		return nil
	}
	g.logOut()
	return g.receipt
}

// loggedIn takes over a connection that a server has admitted with a receipt.
func (g *gate) loggedIn(nc *nats.Conn, receipt *keys.Key) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if receipt != g.receipt {
		nc.Close()
		return
	}
	g.login = nc
	g.name = nc.ConnectedServerName()
}

// answer serves [api.AccessAdmitted].
func (g *gate) answer(_ context.Context, q api.AdmittedRequest) (api.Admitted, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	a := g.admission(g.users, q.Key)
	a.Node = g.name
	a.Gate = true
	a.Pending = a.Pending || g.login == nil
	return a, nil
}

// amend adds the gate's server to a report of its guestbook, unless the server does not take the gate's users.
func (g *gate) amend(r *api.AccessReport) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.name != "" {
		r.Node += " of " + g.name
	}
	if g.login != nil || time.Since(g.since) < reloadTimeout {
		r.GateOf = g.name
	}
}
