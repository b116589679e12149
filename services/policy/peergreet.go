package policy

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// peerConn is a short-lived connection to another site.
type visitor struct {
	nc *nats.Conn
	at relation
}

// notPeerError is the error of a site that replies but does not recognise this one as a peer.
type refusal struct{ error }

// sendHello announces this site, with its address if the other site may follow it. It returns an error unless the
// expected site replies.
func (g *greeter) greet(ctx context.Context, conn visitor, answering bool) (reply api.GreetingReply, err error) {
	greeting := api.Greeting{Correspondents: api.Correspondents{From: g.node.Site.UUID, To: conn.at.site}, Answering: answering}
	for _, pool := range conn.at.shared {
		greeting.Pools = append(greeting.Pools, conn.at.there[pool])
	}
	if look(g.ledger, func(state *State) bool { return state.followed(conn.at.site) }) {
		greeting.Address = g.address()
	}
	pool := conn.at.there[conn.at.about]
	request, err := g.dialer.Sign(api.SharedGreet(pool), pool, greeting)
	if err != nil {
		return reply, err
	}
	reply, err = rpc.Call[api.GreetingReply](ctx, conn.nc, api.SharedGreet(pool), request)
	switch {
	case fault.CodeOf(err) == fault.Denied:
		return reply, refusal{err}
	case err == nil && reply.Site != conn.at.site:
		return reply, fault.New(fault.Denied, "another site (%.64q) answers at this address", reply.Site)
	}
	return reply, err
}

// ownAddress returns the address at which other sites reach this one.
func (g *greeter) address() api.Address {
	if checkURL(g.node.URL) != nil {
		return api.Address{Node: g.node.Name}
	}
	return api.Address{Node: g.node.Name, URL: g.ledger.address(g.node.URL), Auth: g.node.Auth}
}

// handleHello answers another site's hello.
func (g *greeter) greeted(ctx context.Context, signed api.Signed) (reply api.GreetingReply, err error) {
	var greeting api.Greeting
	if err := json.Unmarshal(signed.Body, &greeting); err != nil {
		return reply, fault.New(fault.Usage, "greeting: %w", err)
	}
	reply = api.GreetingReply{Site: g.node.Site.UUID}
	if greeting.To != reply.Site {
		return reply, nil // the sender reached the wrong site, which the reply shows
	}
	known, err := g.recognise(ctx, signed, api.SharedGreet(signed.Pool), greeting.From)
	if err == nil && known.Peer == "" {
		err = fault.New(fault.Denied, "this site is no peer of pool %.64q there", signed.Pool)
	}
	if err != nil {
		return reply, err
	}
	g.contacts.change(known, func(c *contact) { c.denied, c.deniedFarewell = time.Time{}, time.Time{} }) // it supports hellos
	reply.Address = g.address()
	r := g.relationTo(greeting.From)
	for _, f := range r.former {
		if slices.Contains(greeting.Pools, f.Pool) {
			reply.Ended = append(reply.Ended, api.Ending{Pool: f.Pool, Token: f.Token})
		}
	}
	if len(r.shared) > 0 && r.peer.URL != "" && greeting.URL != "" {
		reply.Back, reply.BackURL, reply.BackError = g.back(ctx, r, greeting)
	}
	return reply, nil
}

// authenticate returns the record of the current or former peer that a request claims to be from, or the zero value if
// there is none. If the site's NATS requires authentication, the request must be signed with the peer's key. Otherwise
// any client could write the log directly, so a signature adds nothing.
func (g *greeter) recognise(ctx context.Context, r api.Signed, subject, from string) (events.PeerAdded, error) {
	return query(ctx, g.ledger, func(state *State) (known events.PeerAdded, err error) {
		if p := state.poolOrFormer(r.Pool); p != nil {
			known = p.Departed[from]
			if peer, ok := p.Peers[from]; ok {
				known = peer
			}
		}
		if known.Peer != "" && g.node.Auth && !peers.Proves(r, subject, known.Key) {
			return known, fault.New(fault.Denied, "the key of this site is another one there: remove the peer, and import a new token")
		}
		return known, nil
	})
}

// checkReverse reports whether this site reaches the sender of a hello at its announced address. Unless the sender is
// known to be reachable, it tries first, with at most one attempt at a time.
func (g *greeter) back(ctx context.Context, r relation, greeting api.Greeting) (state api.ContactState, url, why string) {
	known := g.contacts
	if greeting.Answering {
		return known.look(r.peer).State, r.peer.URL, known.look(r.peer).Error
	}
	ctx, cancel := context.WithTimeout(ctx, g.timeouts.ReturnVisit)
	defer cancel()
	moved, err := g.heard(ctx, r, greeting.Address)
	switch {
	case err != nil:
		return api.Unreachable, greeting.URL, err.Error()
	case moved:
		return api.Reachable, greeting.URL, ""
	}
	first := false
	c := known.change(r.peer, func(c *contact) {
		first = !c.answering && c.State != api.Reachable
		c.answering = c.answering || first
	})
	if first {
		err := g.visit(ctx, r, true)
		c = known.change(r.peer, func(c *contact) { _, c.answering = c.tried(err, now().Time(), g.timeouts.ContactLost), false })
	}
	return c.State, r.peer.URL, c.Error
}
