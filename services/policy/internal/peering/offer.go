package peering

import (
	"cmp"
	"encoding/json"
	"slices"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// offer returns the signed message in which this site names its pairing key, the key with which it will log in at one
// new peer only. The parameters are that peer's UUID, the ID of the token by which the sites are being paired, and this
// site's address. It returns nil if this site has no key.
func (c *Pairing) offer(to, token string, own api.Endpoint) (*api.Signed, error) {
	key := c.dialer.PairingKey(to)
	if key == "" {
		return nil, nil //nolint:nilnil // a join needs no offer
	}
	return c.offerKey(key, to, token, own)
}

// offerKey is [Pairing.offer] for any public key.
func (c *Pairing) offerKey(key, to, token string, own api.Endpoint) (*api.Signed, error) {
	signed, err := c.dialer.Sign(api.PeerJoin.Subject(), "", api.KeyOffer{
		From: c.node.Site.UUID, To: to, Endpoint: own, Token: token, PairingKey: key,
	})
	return &signed, err
}

// withOffer completes and returns the record of a new peer. signed is the peer's offer of a pairing key (a login key
// for this pair of sites only), or nil. If the offer is valid, the peering uses pairing keys from its start.
//
// It fails if the offer is invalid. It also fails if this site knows a site of the same UUID, and nothing proves that
// the new peer is that site.
func (c *Pairing) withOffer(st *state.State, peer events.PeerAdded, signed *api.Signed) (*events.PeerAdded, error) {
	var offer api.KeyOffer
	expected := api.Correspondents{From: peer.Peer, To: c.node.Site.UUID}
	if signed != nil {
		proven := peers.Proves(*signed, api.PeerJoin.Subject(), peer.Key) && json.Unmarshal(signed.Body, &offer) == nil
		forThisJoin := offer.Correspondents == expected && offer.Token == peer.Token
		if !proven || !forThisJoin || !keys.IsPublic(offer.PairingKey) {
			return nil, fault.New(fault.Denied, "site %s presents an invalid pairing key", peer.Site)
		}
	}

	// The checks are skipped if neither site requires keys. There is then no login to protect, and they could fail
	// wrongly, because each process of such a site may have a different site key.
	isImpostor := func(known events.PeerAdded) bool {
		return (c.node.Auth || known.Auth) && !isSameSite(known, peer, offer)
	}
	for _, known := range st.RecordsOf(peer.Peer) {
		if isImpostor(known) {
			return nil, fault.New(fault.Denied,
				"the pool %q has a peer with the UUID of site %s, and nothing proves that they are the same: "+
					"if that site has a new key, first remove the peer at both sites", known.Pool, peer.Site)
		}
		peer.Bandwidth = known.Bandwidth // the cap belongs to the link, which all pools share
		peer.PassHash = cmp.Or(peer.PassHash, known.PassHash)
		peer.Confined = peer.Confined || known.Confined
	}
	// A former peer admits this site until it has been told of its removal, so logins under its UUID are still valid there.
	for _, former := range st.Relation(peer.Peer, statelog.Now()).Former {
		if former.Auth && former.URL != "" && isImpostor(former) {
			return nil, fault.New(fault.Denied,
				"the pool %q had a peer with the UUID of site %s, and nothing proves that they are the same: "+
					"if that site has a new key, run `%s` at site %s", former.Pool, peer.Site,
				prose.Words("mirror", "peer", "remove", former.Pool, former.Peer, "--forget"), c.node.Site.Name)
		}
	}
	if signed != nil {
		peer.PairingKey = offer.PairingKey
		peer.PairingKeyOnly = true
		peer.DialsWithPairingKey = true
	}
	return &peer, nil
}

// isSameSite reports whether peer, a new record with the same site UUID as known, really leads to the known site and
// nowhere else. The public keys must match, and there must be an offer. Each address and the certificate
// authority must be known already, or be named in offer, which the caller has verified as signed by that site. offer is
// empty if the site made none.
//
// This site derives its login key for a peer from the peer's UUID alone. So an impostor that claimed the UUID with its
// own address would receive logins that are valid at the real site.
func isSameSite(known, peer events.PeerAdded, offer api.KeyOffer) bool {
	switch {
	case peer.Key != known.Key, offer.PairingKey == "": // any site can state a public key
		return false
	case peer.URL == "": // this site never logs in there
		return true
	}
	vouched := slices.Concat(peers.Addresses(known.URL), peers.Addresses(offer.URL))
	isUnvouched := func(address string) bool { return !slices.Contains(vouched, address) }
	authorityIsVouched := slices.Contains([]string{"", known.Authority, offer.Authority}, peer.Authority)
	return authorityIsVouched && !slices.ContainsFunc(peers.Addresses(peer.URL), isUnvouched)
}
