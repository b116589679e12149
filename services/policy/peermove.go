package policy

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
)

// heard takes note of where a site says that it is reached. It is reached there from then on if it has moved
// and answers there: a wrong address must not take the place of one that works. Several nodes of a site may
// each have an address of their own: what one of them always said is no news while the known one works.
func (g *greeter) heard(ctx context.Context, r relation, a api.Address) (moved bool, err error) {
	if a.URL == "" || r.peer.URL == "" {
		return false, nil
	}
	c := g.contacts.look(r.peer)
	before, told := c.said[a.Node]
	switch {
	case a.URL == r.peer.URL && a.Auth == r.peer.Auth:
	case told && before == a && c.State == api.Reachable:
	case a.URL != r.peer.URL && peers.Overlap(a.URL, r.peer.URL): // a node has come or gone
		if _, err = g.answersAt(ctx, r, a); err == nil {
			moved, err = true, g.move(ctx, r, a)
		}
	default:
		if moved, err = g.hasMoved(ctx, r, a, told && before != a); moved {
			err = g.move(ctx, r, a)
		}
	}
	g.contacts.change(r.peer, func(c *contact) {
		c.elsewhere = ""
		if err != nil {
			c.elsewhere = fmt.Sprintf("it says that it is reached at %s now, and is not taken to be: %s", redact.URL(a.URL), err)
			return
		}
		c.said[a.Node] = a
	})
	return moved && err == nil, err
}

// hasMoved reports whether a site is to be reached at another address from now on; news: one of its nodes has said
// something else before. Both addresses are tried at a time: at the old one there may be no machine any more, and
// nobody who says so.
func (g *greeter) hasMoved(ctx context.Context, r relation, a api.Address, news bool) (bool, error) {
	type answer struct {
		api.Address
		err error
	}
	old := make(chan answer, 1)
	before, cancel := context.WithTimeout(ctx, g.ledger.timeouts.Dial)
	defer cancel()
	go func() {
		there, err := g.answersAt(before, r, api.Address{URL: r.peer.URL, Auth: r.peer.Auth})
		old <- answer{there, err}
	}()
	_, err := g.answersAt(ctx, r, a)
	known := <-old
	if known.err != nil && err == nil && before.Err() == nil { // it may have been starting just then, and be there by now
		known.Address, known.err = g.answersAt(before, r, api.Address{URL: r.peer.URL, Auth: r.peer.Auth})
	}
	switch {
	case known.err != nil:
		return err == nil, err
	case known.Node == a.Node && known.URL != a.URL:
		return false, fault.New(fault.Busy, "the same node of that site runs at %s, too: one of the two is a copy of its data folder; stop that", redact.URL(r.peer.URL))
	case !news:
		return false, nil
	}
	return err == nil, err
}

// answersAt returns where a site says that it is reached, if it answers at an address.
func (g *greeter) answersAt(ctx context.Context, r relation, a api.Address) (said api.Address, err error) {
	if err := checkURL(a.URL); err != nil {
		return said, err
	}
	r.peer.URL, r.peer.Auth = a.URL, a.Auth
	err = g.meet(ctx, r, func(ctx context.Context, at visitor) error {
		reply, err := at.greet(ctx, true)
		said = reply.Address
		return err
	})
	return said, err
}

// move records the new address of a peer, in every pool in which it had one.
func (g *greeter) move(ctx context.Context, r relation, a api.Address) error {
	for _, pool := range r.shared {
		err := g.ledger.changePool(ctx, "note the address of a peer of", pool, func(_ *State, p *Pool) (events.Fact, error) {
			peer, ok := p.Peers[r.site]
			if !ok || peer.URL == "" || peer.URL == a.URL && peer.Auth == a.Auth {
				return nil, nil
			}
			g.log.Info("a peer has moved", "pool", pool, "site", peer.Site, "from", redact.URL(peer.URL), "to", redact.URL(a.URL))
			peer.URL, peer.Auth = a.URL, a.Auth
			return &peer, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
