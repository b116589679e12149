package peering

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// peerSet sets the bandwidth cap for a peer. It records the cap in every pool that is shared with that peer, because
// all those pools use one network link. Or it sets whether one pool accepts the peer's repairs.
func (c *Pairing) peerSet(ctx context.Context, r api.PeerSettings) (api.Peer, error) {
	if r.AcceptRepairs != nil {
		return c.acceptRepairs(ctx, r)
	}
	// The first ChangePool publishes nothing. It only finds the peer and validates the cap.
	var peer events.PeerAdded
	err := c.stateLog.ChangePool(ctx, "cap a peer of", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		found, err := findPeer(api.PeerRemoveRequest{Pool: r.Pool, Peer: r.Peer}, p.Peers)
		if err != nil {
			return nil, err
		}
		if found == "" {
			return nil, fault.New(fault.NotFound, "the pool %q has no peer %q: name the site that this one receives from", r.Pool, r.Peer)
		}
		peer = p.Peers[found]
		return nil, st.CheckBandwidth(peer, r.Bandwidth)
	})
	if err != nil {
		return api.Peer{}, err
	}

	records := statelog.Get(c.stateLog, func(st *state.State) []events.PeerAdded { return st.RecordsOf(peer.Peer) })
	for _, was := range records {
		err := c.stateLog.ChangePool(ctx, "cap a peer of", was.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
			f, ok := p.Peers[peer.Peer]
			if !ok || f.Bandwidth == r.Bandwidth {
				return nil, nil
			}
			f.Bandwidth = r.Bandwidth
			return &f, nil
		})
		if err != nil {
			return api.Peer{}, err
		}
	}
	peer.Bandwidth = r.Bandwidth
	return state.APIPeer(peer), nil
}

// acceptRepairs records whether a pool takes the content of bad blocks from a peer.
func (c *Pairing) acceptRepairs(ctx context.Context, r api.PeerSettings) (api.Peer, error) {
	var peer events.PeerAdded
	err := c.stateLog.ChangePool(ctx, "change a peer of", r.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
		found, err := findPeer(api.PeerRemoveRequest{Pool: r.Pool, Peer: r.Peer}, p.Peers)
		if err != nil {
			return nil, err
		}
		if found == "" {
			return nil, fault.New(fault.NotFound, "the pool %q has no peer %q", r.Pool, r.Peer)
		}
		peer = p.Peers[found]
		if peer.AcceptRepairs == *r.AcceptRepairs {
			return nil, nil
		}
		peer.AcceptRepairs = *r.AcceptRepairs
		return new(peer), nil
	})
	return state.APIPeer(peer), err
}
