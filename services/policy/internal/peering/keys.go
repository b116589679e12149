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
// Only a pairing that release 0.3.0 or earlier has stored needs these steps, or a restore of one. A join sets all keys at
// once. East does not return to the site key for a hello that names no pairing key.

// describeKeys fills in the fields of a hello message that concern pairing keys, the login keys that are specific to
// one pair of sites.
//
// Once the hello says that this site logs in with its pairing key, the peer refuses the general site key. This site's
// other services choose their key by the stored records of the peer. So the hello says so only after all those records
// have switched to the pairing key.
func (m *Monitor) describeKeys(hello *api.Hello, conn peerConn) {
	records := m.recordsOf(conn.relation.Peer)
	hello.PairingKey = m.dialer.PairingKey(conn.relation.Site)
	hello.AdmitsPairingKey = conn.relation.Peer.PairingKey != ""
	allRecordsSwitched := !slices.ContainsFunc(records, func(f events.PeerAdded) bool { return !f.DialsWithPairingKey })
	hello.DialsWithPairingKey = conn.relation.Peer.DialsWithPairingKey && allRecordsSwitched
	if hello.Level >= events.LevelPasses {
		hello.PassHash = peers.HashPass(m.dialer.Pass(conn.relation.Peer))
	}
}

// admitOffered stores the pairing key (the login key specific to this pair of sites) that a peer has named in a hello
// message, so that this site admits the key, and the hash of the peer's pass. The caller must have verified the hello's
// signature.
func (m *Monitor) admitOffered(ctx context.Context, peer events.PeerAdded, hello api.Hello) {
	passHash := hello.PassHash
	if !m.node.Auth || len(passHash) != 2*sha256.Size || m.level() < events.LevelPasses {
		passHash = ""
	}
	m.changeKeys(ctx, peer, func(k events.PairingKeys) events.PairingKeys {
		k.PassHash = passHash
		k.Confined = k.Confined || passHash != ""
		if keys.IsPublic(hello.PairingKey) {
			// Hellos of the peer's nodes can overtake each other, and an outdated one must not admit the site key again.
			alreadyRefused := k.PairingKeyOnly && k.PairingKey == hello.PairingKey
			k.PairingKeyOnly = alreadyRefused || hello.DialsWithPairingKey
			k.PairingKey = hello.PairingKey
		}
		return k
	})
}

// applyKeys handles what a peer's reply to a hello message says about pairing keys, the login keys that are specific to
// one pair of sites. A reply is not signed, so no key is ever taken from it.
//
// The reply says whether the peer admits this site's pairing key. But only a login proves that, because the peer's NATS
// server may lag. So if the reply contradicts the key that has just worked, applyKeys only counts that in keyDisputed,
// which makes the next hello come sooner.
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
