package peering

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
)

// recordAddress handles the address that a site announces. The address is adopted only if the site has moved and
// replies there, so that a wrong address cannot replace a working one. Each node of a site may have its own address, so
// a node's unchanged address is ignored while the known one works.
func (g *Monitor) recordAddress(ctx context.Context, r state.Relation, a api.Address) (moved bool, err error) {
	if a.URL == "" || r.Peer.URL == "" {
		return false, nil
	}
	c := g.contacts.get(r.Peer)
	before, known := c.announced[a.Node]
	switch {
	case a.URL == r.Peer.URL && a.Auth == r.Peer.Auth:
	case known && before == a && c.State == api.Reachable:
	case a.URL != r.Peer.URL && peers.Overlap(a.URL, r.Peer.URL): // a node has joined or left
		if _, err = g.probeAddress(ctx, r, a); err == nil {
			moved, err = true, g.updateAddress(ctx, r, a)
		}
	default:
		if moved, err = g.HasMoved(ctx, r, a, known && before != a); moved {
			err = g.updateAddress(ctx, r, a)
		}
	}
	g.contacts.update(r.Peer, func(c *contact) {
		c.addressError = ""
		if err != nil {
			c.addressError = fmt.Sprintf("it says that it is reached at %s now, and is not taken to be: %s", redact.URL(a.URL), err)
			return
		}
		c.announced[a.Node] = a
	})
	return moved && err == nil, err
}

// HasMoved reports whether a site must be reached at a new address from now on. changed is set if the announcing node
// previously announced another address. Both addresses are tried concurrently, because the old machine may be gone and
// the attempt may only time out.
func (g *Monitor) HasMoved(ctx context.Context, r state.Relation, a api.Address, changed bool) (bool, error) {
	type answer struct {
		api.Address
		err error
	}
	old := make(chan answer, 1)
	before, cancel := context.WithTimeout(ctx, g.timeouts.Dial)
	defer cancel()
	go func() {
		there, err := g.probeAddress(before, r, api.Address{URL: r.Peer.URL, Auth: r.Peer.Auth})
		old <- answer{there, err}
	}()
	_, err := g.probeAddress(ctx, r, a)
	known := <-old
	if known.err != nil && err == nil && before.Err() == nil { // it may have been starting, and be up by now
		known.Address, known.err = g.probeAddress(before, r, api.Address{URL: r.Peer.URL, Auth: r.Peer.Auth})
	}
	switch {
	case known.err != nil:
		return err == nil, err
	case known.Node == a.Node && known.URL != a.URL:
		return false, fault.New(fault.Busy, "the same node of that site runs at %s, too: one of the two is a copy of its data folder; stop that", redact.URL(r.Peer.URL))
	case !changed:
		return false, nil
	}
	return err == nil, err
}

// probeAddress sends a hello to an address, and returns the address that the site announces in its reply.
func (g *Monitor) probeAddress(ctx context.Context, r state.Relation, a api.Address) (announced api.Address, err error) {
	if err := state.CheckURL(a.URL); err != nil {
		return announced, err
	}
	r.Peer.URL, r.Peer.Auth = a.URL, a.Auth
	err = g.withConn(ctx, r, func(ctx context.Context, conn peerConn) error {
		reply, err := g.sendHello(ctx, conn, true)
		announced = reply.Address
		return err
	})
	return announced, err
}

// updateAddress records a peer's new address in every pool in which it has one.
func (g *Monitor) updateAddress(ctx context.Context, r state.Relation, a api.Address) error {
	for _, pool := range r.Shared {
		err := g.stateLog.ChangePool(ctx, "note the address of a peer of", pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
			peer, ok := p.Peers[r.Site]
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
