package policy

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// leaveBackoffMax is the longest delay between attempts to notify a former peer.
	farewellAge = time.Hour
	never       = 365 * 24 * time.Hour
)

// Monitor maintains contact with current and former peers. It sends them hellos, answers their hellos and leave
// requests, and records when a peer moves or leaves.
type greeter struct {
	ledger   *ledger
	node     site.Node
	dialer   peers.Dialer
	log      *slog.Logger
	timeouts Timeouts
	contacts *contacts
}

// NewMonitor returns a monitor that contacts no peer before Run.
func NewMonitor(c PeeringConfig) *greeter {
	return &greeter{c.StateLog, c.Node, c.Dialer, c.Log, c.Timeouts, newContacts()}
}

// Collector returns the metrics of the peers' reachability.
func (g *greeter) Collector() prometheus.Collector { return g.contacts }

// Handlers returns the handlers for hellos, leave requests and the list of contacts.
func (g *greeter) Handlers() []rpc.Handler {
	pool := func(r api.Signed) string { return r.Pool }
	return []rpc.Handler{
		rpc.On(api.PeerContacts, g.peerContacts),
		rpc.OnShared(api.SharedGreets, pool, g.greeted),
		rpc.OnShared(api.SharedLeaves, pool, g.left),
	}
}

// Run monitors all peers until ctx ends, with one connection to each site however many pools it shares.
func (g *greeter) tendPeers(ctx context.Context) {
	var tending sync.WaitGroup
	defer tending.Wait()
	for tended := []string{}; ; {
		changed := g.ledger.fold.Changed(events.StreamPools)
		for _, site := range look(g.ledger, (*State).sites) {
			if !slices.Contains(tended, site) {
				tended = append(tended, site)
				tending.Go(func() { g.tendPeer(ctx, site) })
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// monitorPeer visits one site periodically, and immediately when its relation changes.
func (g *greeter) tendPeer(ctx context.Context, site string) {
	farewells := 0
	for ctx.Err() == nil {
		r := g.relationTo(site)
		delay := never
		switch {
		case r.peer.URL == "": // it connects to this site
			g.contacts.forget(site)
		case len(r.shared) == 0:
			if farewells++; farewells == 1 {
				g.contacts.forget(site)
			}
			g.logVisit(r, g.visit(ctx, r, false))
			delay = backOff(farewells, farewellAge)
		default:
			farewells = 0
			err := g.visit(ctx, r, false)
			g.logVisit(r, err)
			g.contacts.change(r.peer, func(c *contact) { delay = c.tried(err, time.Now(), g.timeouts.ContactLost) })
		}
		g.awaitNews(ctx, r, jittered(delay))
	}
}

func (g *greeter) logVisit(r relation, err error) {
	if err != nil {
		g.log.Debug("peer not greeted", "site", r.peer.Site, "error", err)
	}
}

func (g *greeter) relationTo(site string) relation {
	return look(g.ledger, func(state *State) relation { return state.relation(site, now()) })
}

// awaitChange returns when a relation has changed, or after timeout.
func (g *greeter) awaitNews(ctx context.Context, was relation, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_ = g.ledger.awaitIn(ctx, events.StreamPools, func(state *State) bool { // a timeout also leads to a visit
		return !reflect.DeepEqual(state.relation(was.site, now()), was)
	})
}

// visit sends a site a hello and any pending leave requests, and returns an error if the site is unreachable. answering
// is set if the visit answers that site's hello, so that it does not send another one back.
func (g *greeter) visit(ctx context.Context, r relation, answering bool) error {
	greets := time.Since(g.contacts.look(r.peer).denied) >= deniedTime
	for _, pool := range r.shared {
		if !greets {
			break
		}
		r.about = pool
		if err := g.meet(ctx, r, func(ctx context.Context, conn visitor) error {
			if err := g.exchange(ctx, conn, answering); err != nil {
				return err
			}
			g.farewells(ctx, conn)
			return nil
		}); !errors.Is(err, errNotGreeted) {
			return err
		}
	}
	if greets && len(r.shared) > 0 {
		g.contacts.change(r.peer, func(c *contact) { c.denied = time.Now() })
	}
	return g.meet(ctx, r, func(ctx context.Context, conn visitor) error {
		g.farewells(ctx, conn)
		return nil
	})
}

// errHelloDenied means that a site's NATS server denies a hello for a pool: the site runs release 0.1.0, or no longer
// shares that pool. The connection is unusable afterwards.
var errNotGreeted = errors.New("it does not let a greeting about this pool through")

// exchangeHello sends a hello and applies the reply. A missing responder is not a failure, because release 0.1.0 has no
// hellos.
func (g *greeter) exchange(ctx context.Context, conn visitor, answering bool) error {
	reply, err := g.greet(ctx, conn, answering)
	note := func(f func(*contact)) { g.contacts.change(conn.at.peer, f) }
	if rpc.Nobody(err) {
		note(func(c *contact) { c.unheard++ })
		return nil
	}
	note(func(c *contact) { c.unheard = 0 })
	switch {
	case peers.Denied(ctx):
		return errNotGreeted
	case errors.As(err, new(refusal)):
		if now().Sub(conn.at.peer.At) > g.timeouts.Join { // during a join, one site records the peering before the other
			note(func(c *contact) { c.heardBack(api.Unreachable, "", err.Error()) })
		}
		return nil
	case err != nil:
		return err
	}
	note(func(c *contact) { c.heardBack(reply.Back, reply.BackURL, reply.BackError) })
	if !answering {
		_, _ = g.heard(ctx, conn.at, reply.Address) // the result is recorded in the contact
	}
	g.endings(ctx, conn, reply.Ended)
	return nil
}

// withConn connects to a site for the duration of f.
func (g *greeter) meet(ctx context.Context, r relation, f func(context.Context, visitor) error) error {
	ctx, cancel := context.WithTimeout(ctx, g.timeouts.Visit)
	defer cancel()
	nc, asking, leave, err := g.dialer.Visit(ctx, r.peer, g.node.Site.Name)
	if err != nil {
		return err
	}
	defer leave()
	return f(asking, visitor{nc, r})
}
