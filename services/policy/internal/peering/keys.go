package peering

import (
	"context"
	"crypto/sha256"
	"slices"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/mirror/peers"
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

// pairingKey returns the public key that this site uses only for logging in at one peer (its pairing key), given that
// peer's UUID. It returns "" while a node of this site runs a release that could not use the key.
func (m *Monitor) pairingKey(peer string) string {
	if !statelog.Get(m.stateLog, (*state.State).SupportsPairingKeys) {
		return ""
	}
	return m.dialer.PairingKey(peer)
}

// describeKeys fills in the fields of a hello message that concern pairing keys, the login keys that are specific to
// one pair of sites.
//
// Once the hello says that this site logs in with its pairing key, the peer refuses the general site key. This site's
// other services choose their key by the stored records of the peer. So the hello says so only after all those records
// have switched to the pairing key.
func (m *Monitor) describeKeys(hello *api.Hello, conn peerConn) {
	records := m.recordsOf(conn.relation.Peer)
	hello.PairingKey = m.pairingKey(conn.relation.Site)
	hello.AdmitsPairingKey = conn.relation.Peer.PairingKey != ""
	allRecordsSwitched := !slices.ContainsFunc(records, func(f events.PeerAdded) bool { return !f.DialsWithPairingKey })
	hello.DialsWithPairingKey = conn.relation.Peer.DialsWithPairingKey && allRecordsSwitched
	if statelog.Get(m.stateLog, (*state.State).SupportsPasses) {
		hello.PassHash = peers.HashPass(m.dialer.Pass(conn.relation.Peer))
	}
}

// admitOffered stores the pairing key (the login key specific to this pair of sites) that a peer has named in a hello
// message, so that this site admits the key. The caller must have verified the hello's signature. If the hello has no
// valid key, or this site cannot use pairing keys, the stored key is cleared, and the peer's general site key is
// admitted again. It stores the hash of the peer's pass likewise.
func (m *Monitor) admitOffered(ctx context.Context, peer events.PeerAdded, hello api.Hello) {
	key := hello.PairingKey
	if !keys.IsPublic(key) || m.pairingKey(peer.Peer) == "" {
		key = ""
	}
	passHash := hello.PassHash
	if !m.node.Auth || len(passHash) != 2*sha256.Size || !statelog.Get(m.stateLog, (*state.State).SupportsPasses) {
		passHash = ""
	}
	m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys {
		k.PassHash = passHash
		k.Confined = k.Confined || passHash != ""
		return admitting(k, key, hello.DialsWithPairingKey)
	})
}

// admitting returns k with key as the peer's pairing key, its login key for this site only. An empty key means that the
// peer has none. used says that the peer already logs in with key, so its general site key is refused from then on
// (PairingKeyOnly).
//
// That refusal stays for as long as the pairing key is the same, even if used is false later. Messages from the peer's
// nodes can overtake each other, and an outdated message must not admit the site key again.
func admitting(k events.PairingKeys, key string, used bool) events.PairingKeys {
	alreadyRefused := k.PairingKeyOnly && k.PairingKey == key
	k.PairingKeyOnly = key != "" && (used || alreadyRefused)
	k.PairingKey = key
	return k
}

// applyKeys handles what a peer's reply to a hello message says about pairing keys, the login keys that are specific to
// one pair of sites. A reply is not signed, so no key is ever taken from it.
//
// The reply says whether the peer admits this site's pairing key. But only a login proves that, because the peer's NATS
// server may lag, or may check keys with another release. So if the reply contradicts the key that has just worked,
// applyKeys only counts that in keyDisputed, which makes the next hello come sooner.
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
	// Admit the peer's general site key again if it has no pairing key. A peer that went back to a release up to 0.3.0
	// could otherwise not log in here to ask for that.
	if !reply.HasPairingKey {
		m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys { return admitting(k, "", false) })
	}
}

// recordLogin records which key all services of this site must use to log in at a peer: the key specific to that peer
// if pairingKey is true, and otherwise the general site key.
func (m *Monitor) recordLogin(ctx context.Context, peer events.PeerAdded, pairingKey bool) {
	m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys {
		k.DialsWithPairingKey = pairingKey
		return k
	})
}

// recordsOf returns a peer's record from each pool that is shared with it. It leaves out records that have another
// public key for that site than peer has.
func (m *Monitor) recordsOf(peer events.PeerAdded) []events.PeerAdded {
	all := statelog.Get(m.stateLog, func(st *state.State) []events.PeerAdded { return st.RecordsOf(peer.Peer) })
	return slices.DeleteFunc(all, func(f events.PeerAdded) bool { return f.Key != peer.Key })
}

// changeKeys applies change to the login key settings in each pool's record of a peer, and publishes the records that
// differ. A failure is only logged, because the next periodic hello message causes the same change again.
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
				"site_key_refused", f.PairingKeyOnly, "dials_with_pairing_key", f.DialsWithPairingKey, "confined", f.Confined)
			return &f, nil
		})
		if err != nil && ctx.Err() == nil {
			m.log.Warn("the keys of a pairing were not recorded", "pool", was.Pool, "site", was.Site, "error", err)
		}
	}
}
