package peering

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// peerConn is a short-lived connection to another site.
type peerConn struct {
	nc       *nats.Conn
	relation state.Relation
}

// notPeerError is the error of a site that replies but does not recognise this one as a peer.
type notPeerError struct{ error }

// sendHello sends a hello, the signed message with which peers check that they reach each other. It has this site's
// shared pools and key status, and also its address if the other site may follow this one. sendHello returns an error
// unless the expected site replies. A site may react to a hello by sending its own. If answering is set, it does not.
func (m *Monitor) sendHello(ctx context.Context, conn peerConn, answering bool) (reply api.HelloReply, err error) {
	hello := api.Hello{From: m.node.Site.UUID, To: conn.relation.Site, Answering: answering, Level: m.level()}
	for _, pool := range conn.relation.Shared {
		hello.Pools = append(hello.Pools, conn.relation.RemoteNames[pool])
	}
	if statelog.Get(m.stateLog, func(st *state.State) bool { return st.IsFollowedBy(conn.relation.Site) }) {
		hello.Address = m.ownAddress()
	}
	m.describeKeys(&hello, conn)

	pool := conn.relation.RemoteNames[conn.relation.HelloPool]
	request, err := m.dialer.Sign(api.SharedHello.At(pool).Subject(), pool, hello)
	if err != nil {
		return reply, err
	}
	reply, err = api.SharedHello.At(pool).Call(ctx, api.ToSite(conn.nc), request)
	switch {
	case fault.CodeOf(err) == fault.Denied:
		return reply, notPeerError{err}
	case err == nil && reply.Site != conn.relation.Site:
		return reply, fault.New(fault.Denied, "another site (%.64q) answers at this address", reply.Site)
	}
	return reply, err
}

// level returns the protocol level that this site announces to its peers.
func (m *Monitor) level() events.Level { return statelog.Get(m.stateLog, (*state.State).Level) }

// ownAddress returns the address at which other sites reach this one.
func (m *Monitor) ownAddress() api.Address {
	if state.CheckURL(m.node.URL) != nil {
		return api.Address{Node: m.node.Name}
	}
	own := m.stateLog.Endpoint(m.node)
	return api.Address{Node: m.node.Name, URL: own.URL, Auth: own.Auth, Authority: own.Authority}
}

// recordedAddress returns the address in a peer's record.
func recordedAddress(peer events.PeerAdded) api.Address {
	return api.Address{URL: peer.URL, Auth: peer.Auth, Authority: peer.Authority}
}

// movedTo returns a peer's record with another address.
func movedTo(peer events.PeerAdded, a api.Address) events.PeerAdded {
	peer.URL = a.URL
	peer.Auth = a.Auth
	peer.Authority = a.Authority
	return peer
}

// handleHello answers a hello, the signed message with which a peer checks that it reaches this site and announces its
// address and keys. The reply has this site's address, the peerings with the sender that this site has ended, and
// whether this site reaches the sender.
func (m *Monitor) handleHello(ctx context.Context, signed api.Signed) (reply api.HelloReply, err error) {
	var hello api.Hello
	if err := json.Unmarshal(signed.Body, &hello); err != nil {
		return reply, fault.New(fault.Usage, "hello: %w", err)
	}
	reply = api.HelloReply{Site: m.node.Site.UUID, Level: m.level(), HasPairingKey: m.dialer.PairingKey(hello.From) != ""}
	if hello.To != reply.Site {
		return reply, nil // the sender reached the wrong site, which the reply shows
	}

	subject := api.SharedHello.At(signed.Pool).Subject()
	known, err := m.authenticate(ctx, signed, subject, hello.From)
	if err != nil {
		return reply, err
	}
	if known.Peer == "" {
		return reply, fault.New(fault.Denied, "this site is no peer of pool %.64q there", signed.Pool)
	}

	m.contacts.update(known, func(c *contact) { c.lastHello = statelog.Now() })
	reply.Address = m.ownAddress()
	// authenticate checks no signature while NATS requires no keys. But the key that the hello offers is stored, and would
	// give access once NATS does. So it is accepted only with a valid signature.
	if peers.Proves(signed, subject, known.Key) {
		m.admitOffered(ctx, known, hello)
	}

	r := m.relationTo(hello.From)
	reply.AdmitsPairingKey = r.Peer.PairingKey != ""
	for _, f := range r.Former {
		if slices.Contains(hello.Pools, f.Pool) {
			reply.Ended = append(reply.Ended, api.Ending{Pool: f.Pool, Token: f.Token})
		}
	}
	if len(r.Shared) > 0 && r.Peer.URL != "" && hello.URL != "" {
		reply.Back, reply.BackURL, reply.BackError = m.checkReverse(ctx, r, hello)
	}
	return reply, nil
}

// authenticate returns the record of the current or former peer whose UUID is from, the claimed sender of r. It returns
// the zero value if the request's pool has no such peer. If the site's NATS requires authentication, r must be signed
// for subject with that peer's key. Without NATS authentication, any client could write to the control streams
// directly, so a signature would protect nothing.
func (m *Monitor) authenticate(ctx context.Context, r api.Signed, subject, from string) (events.PeerAdded, error) {
	return statelog.Query(ctx, m.stateLog, func(st *state.State) (known events.PeerAdded, err error) {
		if p := st.PoolOrFormer(r.Pool); p != nil {
			known = p.Departed[from]
			if peer, ok := p.Peers[from]; ok {
				known = peer
			}
		}
		if known.Peer != "" && m.node.Auth && !peers.Proves(r, subject, known.Key) {
			return known, fault.New(fault.Denied, "that site has a different key for this site: remove the peer, and import a new token")
		}
		return known, nil
	})
}

// checkReverse checks the reverse direction of a hello (a peer's periodic contact message): whether this site reaches
// the sender. It returns that state, the address that was tried, and any error text. If the sender has moved, its
// announced address is adopted.
//
// If the sender is not known to be reachable, or no longer admits the key that this site logs in with, checkReverse
// first sends a hello in return. Only one such hello runs at a time, and none is sent if the received hello was itself
// an answer.
func (m *Monitor) checkReverse(ctx context.Context, r state.Relation, hello api.Hello) (st api.ContactState, url, why string) {
	all := m.contacts
	if hello.Answering {
		return all.get(r.Peer).State, r.Peer.URL, all.get(r.Peer).Error.String()
	}
	ctx, cancel := context.WithTimeout(ctx, m.timeouts.ReturnVisit)
	defer cancel()
	moved, err := m.recordAddress(ctx, r, hello.Address)
	switch {
	case err != nil:
		return api.Unreachable, hello.URL, err.Error()
	case moved:
		return api.Reachable, hello.URL, ""
	}

	mustVisit := false
	keyLost := r.Peer.DialsWithPairingKey && !hello.AdmitsPairingKey
	c := all.update(r.Peer, func(c *contact) {
		if !c.answering && (c.State != api.Reachable || keyLost) {
			mustVisit = true
			c.answering = true
		}
	})
	if mustVisit {
		err := m.visit(ctx, r, true)
		c = all.update(r.Peer, func(c *contact) {
			c.recordAttempt(err, statelog.Now().Time(), m.timeouts)
			c.answering = false
		})
	}
	return c.State, r.Peer.URL, c.Error.String()
}

// recordAddress handles the address a that a node of a peer site has announced. It stores the address, and returns
// moved, only if the peer has really moved and replies at that address. So a wrong address cannot replace a working
// one. The error says why the address was rejected.
//
// Each node of a peer may announce its own address. So an address that the same node has announced before is ignored
// while the stored address works.
func (m *Monitor) recordAddress(ctx context.Context, r state.Relation, a api.Address) (moved bool, err error) {
	r.Peer = m.relationTo(r.Site).Peer // another node's hello may have changed the record since the visit began
	if a.URL == "" || r.Peer.URL == "" {
		return false, nil
	}
	c := m.contacts.get(r.Peer)
	before, known := c.announced[a.Node]
	switch {
	case movedTo(r.Peer, a) == r.Peer: // the record has this address
	case known && before == a && c.State == api.Reachable: // the node's address is unchanged, and the recorded one works
	case a.URL != r.Peer.URL && peers.Overlap(a.URL, r.Peer.URL): // a node has joined or left
		var reply api.Address
		if reply, err = m.probeAddress(ctx, r, a); err == nil {
			if dropsLiveNode(r.Peer.URL, a, reply) {
				return false, nil // not remembered, so that the node's next hello is considered again
			}
			moved = true
			err = m.updateAddress(ctx, r, a)
		}
	default:
		changed := known && before != a
		moved, err = m.HasMoved(ctx, r, a, changed)
		if moved {
			err = m.updateAddress(ctx, r, a)
		}
	}

	m.contacts.update(r.Peer, func(c *contact) {
		c.addressError = ""
		if err != nil {
			c.addressError = fmt.Sprintf("it announces the address %s, which is not accepted: %s", redact.URL(a.URL), err)
			return
		}
		c.announced[a.Node] = a
	})
	return moved && err == nil, err
}

// dropsLiveNode reports whether adopting a peer's announced list of addresses would drop a node that the peer still
// has. known is the stored list, and reply is what the peer returned when it was contacted after the announcement. The
// result is true if an address is in known and in reply, but not in announced.
//
// A node announces such a partial list while its cluster starts, and that announcement can arrive after complete ones.
// If the reply names another certificate authority, the result is false: each node lists only the addresses that its
// authority covers, so the lists cannot be compared.
func dropsLiveNode(known string, announced, reply api.Address) bool {
	if announced.Authority != reply.Authority {
		return false
	}
	return slices.ContainsFunc(peers.Addresses(known), func(address string) bool {
		return !peers.Overlap(address, announced.URL) && peers.Overlap(address, reply.URL)
	})
}

// HasMoved reports whether a peer must be reached at its announced address a from now on. The peer must answer there.
// In addition, the stored address must have stopped working, or changed must be set, which means that the announcing
// node used to announce another address. If the same node answers at both addresses, one of the two runs from a copied
// data folder, and HasMoved returns an error.
//
// Both addresses are tried concurrently, because the old machine may be gone, and the attempt to reach it may only time
// out.
func (m *Monitor) HasMoved(ctx context.Context, r state.Relation, a api.Address, changed bool) (bool, error) {
	type answer struct {
		api.Address
		err error
	}
	oldAnswer := make(chan answer, 1)
	oldCtx, cancel := context.WithTimeout(ctx, m.timeouts.Dial)
	defer cancel()
	go func() {
		there, err := m.probeAddress(oldCtx, r, recordedAddress(r.Peer))
		oldAnswer <- answer{there, err}
	}()
	_, newErr := m.probeAddress(ctx, r, a)
	old := <-oldAnswer
	// The peer may have finished starting between the two attempts, so the stored address gets a second try.
	if old.err != nil && newErr == nil && oldCtx.Err() == nil {
		old.Address, old.err = m.probeAddress(oldCtx, r, recordedAddress(r.Peer))
	}

	switch {
	case old.err != nil:
		return newErr == nil, newErr
	case old.Node == a.Node && old.URL != a.URL:
		return false, fault.New(fault.Busy, "the same node of that site runs at %s, too: one of the two is a copy of its data folder; stop that",
			redact.URL(r.Peer.URL))
	case !changed: // another node has its own address, and the old one still works
		return false, nil
	}
	return newErr == nil, newErr
}

// probeAddress checks that the peer answers at the address a, by sending a hello message there. It returns the address
// that the peer announces in its reply.
func (m *Monitor) probeAddress(ctx context.Context, r state.Relation, a api.Address) (announced api.Address, err error) {
	if err := state.CheckURL(a.URL); err != nil {
		return announced, err
	}
	r.Peer = movedTo(r.Peer, a)
	err = m.withConn(ctx, r, func(ctx context.Context, conn peerConn) error {
		reply, err := m.sendHello(ctx, conn, true)
		announced = reply.Address
		return err
	})
	return announced, err
}

// updateAddress stores a peer's new address in each shared pool. It skips the pools in which the peer has no address,
// because this site never connects to the peer for those.
func (m *Monitor) updateAddress(ctx context.Context, r state.Relation, a api.Address) error {
	for _, pool := range r.Shared {
		err := m.stateLog.ChangePool(ctx, "record the address of a peer of", pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
			peer, ok := p.Peers[r.Site]
			if !ok || peer.URL == "" || movedTo(peer, a) == peer {
				return nil, nil
			}
			m.log.Info("a peer has moved", "pool", pool, "site", peer.Site, "from", redact.URL(peer.URL), "to", redact.URL(a.URL))
			peer = movedTo(peer, a)
			return &peer, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
