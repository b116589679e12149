package peering

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// Each direction of a pairing switches by itself. For west's login at east:
//
//	west: a hello names the pairing key          east: records PairingKey, and admits both keys
//	west: logs in with it, and records that
//	west: a hello says so                        east: records PairingKeyOnly, and refuses the site key
//
// West has a key that works after each step, and every hello repeats all of it, so a crash only delays the switch. East
// takes a key only from a hello that west has signed for east. A peer that passes on a login challenge cannot sign one.
//
// East admits the site key again if a hello names no pairing key, if west's reply to east's own hello says that west has
// none, or if a node of east could not admit it. West's next visit finds out which key works.

// pairingKey returns this site's pairing key for a peer, or "" if some node could not use it.
func (m *Monitor) pairingKey(peer string) string {
	if !statelog.Get(m.stateLog, (*state.State).SupportsPairingKeys) {
		return ""
	}
	return m.dialer.PairingKey(peer)
}

// describeKeys fills in a hello's fields about pairing keys. The other services dial as the log says, so the hello
// releases the site key only once the log has the switch.
func (m *Monitor) describeKeys(hello *api.Hello, conn peerConn) {
	records := m.recordsOf(conn.relation.Peer)
	hello.PairingKey = m.pairingKey(conn.relation.Site)
	hello.AdmitsPairingKey = conn.relation.Peer.PairingKey != ""
	allRecordsSwitched := !slices.ContainsFunc(records, func(f events.PeerAdded) bool { return !f.DialsWithPairingKey })
	hello.DialsWithPairingKey = conn.relation.Peer.DialsWithPairingKey && allRecordsSwitched
}

// admitOffered applies a hello that the peer has signed.
func (m *Monitor) admitOffered(ctx context.Context, peer events.PeerAdded, hello api.Hello) {
	key := hello.PairingKey
	if !keys.IsPublic(key) || m.pairingKey(peer.Peer) == "" {
		key = ""
	}
	m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys { return admitting(k, key, hello.DialsWithPairingKey) })
}

// admitting returns k with another pairing key of the peer, which may be empty. The refusal of the site key lasts as long
// as the pairing key stays, because the hellos of the peer's nodes can overtake each other.
func admitting(k events.PairingKeys, key string, used bool) events.PairingKeys {
	alreadyRefused := k.PairingKeyOnly && k.PairingKey == key
	k.PairingKeyOnly = key != "" && (used || alreadyRefused)
	k.PairingKey = key
	return k
}

// applyKeys applies the reply to a hello. A reply is not signed, so it never supplies a key.
//
// Only a login shows which key the peer's NATS server admits, because that server may lag, or have a gate of another
// release. So a reply that contradicts the login only brings the next visit forward.
func (m *Monitor) applyKeys(ctx context.Context, conn peerConn, reply api.HelloReply) {
	peer := conn.relation.Peer
	m.contacts.update(peer, func(c *contact) {
		if peer.Auth && peer.DialsWithPairingKey != reply.AdmitsPairingKey {
			c.keyDisputed++
		} else {
			c.keyDisputed = 0
		}
	})
	if !peer.Auth { // there is no login
		m.recordLogin(ctx, peer, reply.AdmitsPairingKey)
	}
	if !reply.HasPairingKey { // a release up to 0.3.0 cannot log in here to say so
		m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys { return admitting(k, "", false) })
	}
}

// recordLogin records which key all services of this site use at a peer.
func (m *Monitor) recordLogin(ctx context.Context, peer events.PeerAdded, pairingKey bool) {
	m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys {
		k.DialsWithPairingKey = pairingKey
		return k
	})
}

// recordsOf returns a peer's records in all pools that know it by the same site key.
func (m *Monitor) recordsOf(peer events.PeerAdded) []events.PeerAdded {
	all := statelog.Get(m.stateLog, func(st *state.State) []events.PeerAdded { return st.RecordsOf(peer.Peer) })
	return slices.DeleteFunc(all, func(f events.PeerAdded) bool { return f.Key != peer.Key })
}

// changeKeys changes the pairing keys in all records of a peer. After a failure, the next hello repeats the change.
func (m *Monitor) changeKeys(ctx context.Context, peer events.PeerAdded, change func(events.PairingKeys) events.PairingKeys) {
	for _, was := range m.recordsOf(peer) {
		if change(was.PairingKeys) == was.PairingKeys {
			continue
		}
		err := m.stateLog.ChangePool(ctx, "record the keys of a peer of", was.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
			f := p.Peers[was.Peer]
			next := change(f.PairingKeys)
			if f.At != was.At || next == f.PairingKeys { // removed or paired again meanwhile, or changed by another node
				return nil, nil
			}
			f.PairingKeys = next
			m.log.Info("the keys of a pairing have changed", "pool", f.Pool, "site", f.Site,
				"site_key_refused", f.PairingKeyOnly, "dials_with_pairing_key", f.DialsWithPairingKey)
			return &f, nil
		})
		if err != nil && ctx.Err() == nil {
			m.log.Warn("the keys of a pairing were not recorded", "pool", was.Pool, "site", was.Site, "error", err)
		}
	}
}
