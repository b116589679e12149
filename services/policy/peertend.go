package policy

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// farewellAge is how often at most a former peer is tried that does not take its farewell.
	farewellAge = time.Hour
	never       = 365 * 24 * time.Hour
)

// greeter keeps in contact with the sites that are peers, or were: it greets them, answers their
// greetings and farewells, and records that one has moved or left.
type greeter struct {
	ledger   *ledger
	node     site.Node
	dialer   peers.Dialer
	log      *slog.Logger
	contacts *contacts
}

func (g *greeter) handlers() []rpc.Handler {
	pool := func(r api.Signed) string { return r.Pool }
	return []rpc.Handler{
		rpc.On(api.PeerContacts, g.peerContacts),
		rpc.OnShared(api.SharedGreets, pool, g.greeted),
		rpc.OnShared(api.SharedLeaves, pool, g.left),
	}
}

// tendPeers tells peers what they have to know of this site, until ctx ends: over one connection to each,
// however many pools they share.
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

// tendPeer visits one site when that is due, and at once when something has changed.
func (g *greeter) tendPeer(ctx context.Context, site string) {
	farewells := 0
	for ctx.Err() == nil {
		r := g.relationTo(site)
		wait := never
		switch {
		case r.peer.URL == "": // it comes here
			g.contacts.forget(site)
		case len(r.shared) == 0:
			if farewells++; farewells == 1 {
				g.contacts.forget(site)
			}
			g.logVisit(r, g.visit(ctx, r, false))
			wait = backOff(farewells, farewellAge)
		default:
			farewells = 0
			err := g.visit(ctx, r, false)
			g.logVisit(r, err)
			g.contacts.change(r.peer, func(c *contact) { wait = c.tried(err, time.Now(), g.ledger.timeouts.ContactLost) })
		}
		g.awaitNews(ctx, r, jittered(wait))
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

// awaitNews returns when a relation is another than it was, or after a while.
func (g *greeter) awaitNews(ctx context.Context, was relation, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_ = g.ledger.awaitIn(ctx, events.StreamPools, func(state *State) bool { // its end is as good as news
		return !reflect.DeepEqual(state.relation(was.site, now()), was)
	})
}

// visit tells a site what it has to know, and returns an error if it is not reached. answering: it has just
// asked, and does not ask back.
func (g *greeter) visit(ctx context.Context, r relation, answering bool) error {
	greets := time.Since(g.contacts.look(r.peer).denied) >= deniedTime
	for _, pool := range r.shared {
		if !greets {
			break
		}
		r.about = pool
		if err := g.meet(ctx, r, func(ctx context.Context, at visitor) error {
			if err := at.exchange(ctx, answering); err != nil {
				return err
			}
			at.farewells(ctx)
			return nil
		}); !errors.Is(err, errNotGreeted) {
			return err
		}
	}
	if greets && len(r.shared) > 0 {
		g.contacts.change(r.peer, func(c *contact) { c.denied = time.Now() })
	}
	return g.meet(ctx, r, func(ctx context.Context, at visitor) error {
		at.farewells(ctx)
		return nil
	})
}

// errNotGreeted says that a site does not let a greeting about a pool through: it runs the first release, or does not
// share that pool any more. Nothing else can be asked over the connection then.
var errNotGreeted = errors.New("it does not let a greeting about this pool through")

// exchange greets a peer, and heeds what it answers. The first release knows no greetings: that is no failure.
func (v visitor) exchange(ctx context.Context, answering bool) error {
	reply, err := v.greet(ctx, answering)
	note := func(f func(*contact)) { v.from.contacts.change(v.at.peer, f) }
	if rpc.Nobody(err) {
		note(func(c *contact) { c.unheard++ })
		return nil
	}
	note(func(c *contact) { c.unheard = 0 })
	switch {
	case peers.Denied(ctx):
		return errNotGreeted
	case errors.As(err, new(refusal)):
		if now().Sub(v.at.peer.At) > v.from.ledger.timeouts.Join { // else it is just being joined, and one of the two knows it first
			note(func(c *contact) { c.heardBack(api.Unreachable, "", err.Error()) })
		}
		return nil
	case err != nil:
		return err
	}
	note(func(c *contact) { c.heardBack(reply.Back, reply.BackURL, reply.BackError) })
	if !answering {
		_, _ = v.from.heard(ctx, v.at, reply.Address) // what came of it is noted with the contact
	}
	v.endings(ctx, reply.Ended)
	return nil
}

// meet connects to a site for as long as f takes.
func (g *greeter) meet(ctx context.Context, r relation, f func(context.Context, visitor) error) error {
	ctx, cancel := context.WithTimeout(ctx, g.ledger.timeouts.Visit)
	defer cancel()
	nc, asking, leave, err := g.dialer.Visit(ctx, r.peer, g.node.Site.Name)
	if err != nil {
		return err
	}
	defer leave()
	return f(asking, visitor{g, nc, r})
}
