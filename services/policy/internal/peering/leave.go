package peering

import (
	"context"
	"encoding/json"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// sendLeaves tells the connected site of each pool in which it is no longer a peer, and records each delivery. A failed
// request is repeated on a later connection.
func (m *Monitor) sendLeaves(ctx context.Context, conn peerConn) {
	if ctx.Err() != nil {
		return
	}
	for _, f := range conn.relation.Former {
		if err := m.sendLeave(ctx, conn, f); err != nil {
			m.log.Debug("former peer not notified", "pool", f.Pool, "site", f.Site, "error", err)
			if peers.Denied(ctx) { // the connection is unusable
				return
			}
			continue
		}
		m.recordLeaveDelivered(ctx, f)
	}
}

// sendLeave sends the signed request that tells the connected site that the peering f has ended.
func (m *Monitor) sendLeave(ctx context.Context, conn peerConn, f events.PeerAdded) error {
	pool := f.PoolThere()
	request, err := m.dialer.Sign(api.SharedLeave.At(pool).Subject(), pool, api.Leave{
		From: m.node.Site.UUID, To: conn.relation.Site, Pool: pool, Token: f.Token,
	})
	if err != nil {
		return err
	}
	return api.SharedLeave.At(pool).Do(ctx, api.ToSite(conn.nc), request)
}

// recordLeaveDelivered records that the former peer f has been told of its removal, so that it is not told again. It
// does nothing if that site has rejoined the pool since.
func (m *Monitor) recordLeaveDelivered(ctx context.Context, f events.PeerAdded) {
	_, err := m.stateLog.Change(ctx, "end a peering of "+f.Pool, events.StreamPools, func(st *state.State) (events.Fact, error) {
		if p := st.PoolOrFormer(f.Pool); p == nil || p.Departed[f.Peer].At != f.At {
			return nil, nil
		}
		m.log.Info("a former peer has received its removal", "pool", f.Pool, "site", f.Site)
		return &events.PeerRemovalTold{Pool: f.Pool, Peer: f.Peer, At: statelog.Now()}, nil
	})
	if err != nil {
		m.log.Warn("a former peer will be notified of its removal again", "pool", f.Pool, "site", f.Site, "error", err)
	}
}

// applyEndings removes the peerings that the other site reports as ended, and confirms each to it.
func (m *Monitor) applyEndings(ctx context.Context, conn peerConn, ended []api.Ending) {
	for _, e := range ended {
		localPool, shared := conn.relation.LocalPool(e.Pool)
		if !shared {
			continue
		}
		e.Pool = localPool
		known, err := m.RemoveEndedPeer(ctx, conn.relation.Site, e, 0)
		if err == nil && known.Peer != "" {
			err = m.sendLeave(ctx, conn, known)
		}
		if err != nil {
			m.log.Warn("ending of a peering not applied", "pool", e.Pool, "site", conn.relation.Peer.Site, "error", err)
		}
	}
}

// RemoveEndedPeer removes a site from the peers of a pool, because that site has ended the peering, and returns the
// removed record. It returns the zero value if the site is not a peer, or has joined again so that e refers to an
// earlier peering.
//
// A caller that has authenticated e against one peering passes that peering's start time in since, and only that
// peering is removed. Other callers pass zero.
func (m *Monitor) RemoveEndedPeer(ctx context.Context, site string, e api.Ending, since events.Instant) (was events.PeerAdded, err error) {
	_, err = m.stateLog.Change(ctx, "end a peering of "+e.Pool, events.StreamPools, func(st *state.State) (events.Fact, error) {
		was = events.PeerAdded{}
		p := st.PoolOrFormer(e.Pool)
		if p == nil {
			return nil, nil
		}
		peer := p.Peers[site]
		rejoined := !endingMatches(e, peer) || (since != 0 && since != peer.At)
		if peer.Peer == "" || rejoined {
			return nil, nil
		}
		was = peer
		m.log.Info("a peer ended the peering", "pool", e.Pool, "site", was.Site)
		return &events.PeerRemoved{Pool: e.Pool, Peer: site, At: statelog.Now(), ByPeer: true}, nil
	})
	return was, err
}

// handleLeave handles a peer's signed announcement that it has ended the peering of a pool, and removes that peer. It
// refuses if the site at the peer's known address still considers itself a peer, because the sender is then only a copy
// of that site.
func (m *Monitor) handleLeave(ctx context.Context, signed api.Signed) (api.Nothing, error) {
	var l api.Leave
	if err := json.Unmarshal(signed.Body, &l); err != nil {
		return api.Nothing{}, fault.New(fault.Usage, "leave request: %w", err)
	}
	if l.To != m.node.Site.UUID || l.Pool != signed.Pool {
		return api.Nothing{}, fault.New(fault.Usage, "this leave request is for another site or pool")
	}
	known, err := m.authenticate(ctx, signed, api.SharedLeave.At(signed.Pool).Subject(), l.From)
	if err != nil || known.Peer == "" { // already not a peer
		return api.Nothing{}, err
	}
	if endingMatches(l.Ending, known) && m.isStillPeer(ctx, l) {
		return api.Nothing{}, fault.New(fault.Denied,
			"site %s is reached at %s, and there it still is a peer of the pool %q: the sender of this leave request runs from a copy of its data folder",
			known.Site, redact.URL(known.URL), l.Pool)
	}

	removed, err := m.RemoveEndedPeer(ctx, l.From, l.Ending, known.At)
	if err != nil || removed.Peer != "" {
		return api.Nothing{}, err
	}
	// This site had already removed the peer. The request shows that the peering is over there too, so that site need not
	// be told any more.
	for _, f := range m.relationTo(l.From).Former {
		if f.Pool == l.Pool {
			m.recordLeaveDelivered(ctx, f)
		}
	}
	return api.Nothing{}, nil
}

// isStillPeer checks a request to end a peering against the peer itself. It contacts the peer at its known address, and
// returns true if the site there answers and has not ended the peering. The request then came from a copy of that site.
// That happens when an operator copies a site's data for a test and removes the copy's peers, which must not end the
// original's peerings.
func (m *Monitor) isStillPeer(ctx context.Context, l api.Leave) (stays bool) {
	r := m.relationTo(l.From)
	if !slices.Contains(r.Shared, l.Pool) || r.Peer.URL == "" {
		return false
	}
	r.Shared = []string{l.Pool}
	r.HelloPool = l.Pool
	ctx, cancel := context.WithTimeout(ctx, m.timeouts.Dial)
	defer cancel()
	err := m.withConn(ctx, r, func(ctx context.Context, conn peerConn) error {
		reply, err := m.sendHello(ctx, conn, true) // true keeps the peer from sending a hello in return
		stays = err == nil && !slices.ContainsFunc(reply.Ended, func(e api.Ending) bool { return e.Pool == r.RemoteNames[l.Pool] })
		return err
	})
	return stays && err == nil
}

// endingMatches reports whether e, a site's notice that it has ended a peering, refers to the peering known. Both name
// the token with which the peering began, so an old notice cannot end a newer peering. The record of an import that
// release 0.1.0 has stored lacks the token, so an empty token matches any token.
func endingMatches(e api.Ending, known events.PeerAdded) bool {
	return e.Token == known.Token || e.Token == "" || known.Token == ""
}
