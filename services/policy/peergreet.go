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

// visitor is this site while it is connected to another one.
type visitor struct {
	from *greeter
	nc   *nats.Conn
	at   relation
}

func (v visitor) correspondents() api.Correspondents {
	return api.Correspondents{From: v.from.node.Site.UUID, To: v.at.site}
}

// refusal is the error of a site that answers, and does not take this one for a peer.
type refusal struct{ error }

// greet says that this site is there, and where it is reached if the other one may follow it. It returns an
// error unless just that site answers.
func (v visitor) greet(ctx context.Context, answering bool) (reply api.GreetingReply, err error) {
	greeting := api.Greeting{Correspondents: v.correspondents(), Answering: answering}
	for _, pool := range v.at.shared {
		greeting.Pools = append(greeting.Pools, v.at.there[pool])
	}
	if look(v.from.ledger, func(state *State) bool { return state.followed(v.at.site) }) {
		greeting.Address = v.from.address()
	}
	pool := v.at.there[v.at.about]
	request, err := v.from.dialer.Sign(api.SharedGreet(pool), pool, greeting)
	if err != nil {
		return reply, err
	}
	reply, err = rpc.Call[api.GreetingReply](ctx, v.nc, api.SharedGreet(pool), request)
	switch {
	case fault.CodeOf(err) == fault.Denied:
		return reply, refusal{err}
	case err == nil && reply.Site != v.at.site:
		return reply, fault.New(fault.Denied, "another site (%.64q) answers at this address", reply.Site)
	}
	return reply, err
}

// address is where others reach this site.
func (g *greeter) address() api.Address {
	if checkURL(g.node.URL) != nil {
		return api.Address{Node: g.node.Name}
	}
	return api.Address{Node: g.node.Name, URL: g.ledger.address(g.node.URL), Auth: g.node.Auth}
}

// greeted answers another site that says that it is there.
func (g *greeter) greeted(ctx context.Context, signed api.Signed) (reply api.GreetingReply, err error) {
	var greeting api.Greeting
	if err := json.Unmarshal(signed.Body, &greeting); err != nil {
		return reply, fault.New(fault.Usage, "greeting: %w", err)
	}
	reply = api.GreetingReply{Site: g.node.Site.UUID}
	if greeting.To != reply.Site {
		return reply, nil // it has come to the wrong one, and finds out
	}
	known, err := g.recognise(ctx, signed, api.SharedGreet(signed.Pool), greeting.From)
	if err == nil && known.Peer == "" {
		err = fault.New(fault.Denied, "this site is no peer of pool %.64q there", signed.Pool)
	}
	if err != nil {
		return reply, err
	}
	g.contacts.change(known, func(c *contact) { c.denied, c.deniedFarewell = time.Time{}, time.Time{} }) // it knows greetings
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

// recognise returns what this site knows of a peer of a pool, or a former one, that a request says it is from;
// nothing if it is neither. Where the site's NATS lets only users in, the request must prove it. Where it lets
// everybody in, who reaches it could as well write the log itself.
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

// back says whether this site reaches one that greets it, where it says that it is. If that is not known to be
// so, it is tried first, by one try at a time.
func (g *greeter) back(ctx context.Context, r relation, greeting api.Greeting) (state api.ContactState, url, why string) {
	known := g.contacts
	if greeting.Answering {
		return known.look(r.peer).State, r.peer.URL, known.look(r.peer).Error
	}
	ctx, cancel := context.WithTimeout(ctx, g.ledger.timeouts.ReturnVisit)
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
		c = known.change(r.peer, func(c *contact) { _, c.answering = c.tried(err, now().Time(), g.ledger.timeouts.ContactLost), false })
	}
	return c.State, r.peer.URL, c.Error
}
