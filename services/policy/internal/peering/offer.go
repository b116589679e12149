package peering

import (
	"encoding/json"
	"slices"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
)

// offer returns the signed offer of this site's pairing key to the other site of a join, or nil if it has no key.
func (c *Pairing) offer(to, token string, own api.Endpoint) (*api.Signed, error) {
	key := c.dialer.PairingKey(to)
	if key == "" {
		return nil, nil //nolint:nilnil // a join needs no offer
	}
	signed, err := c.dialer.Sign(api.PeerJoin.Subject(), "", api.KeyOffer{
		Correspondents: api.Correspondents{From: c.node.Site.UUID, To: to}, Endpoint: own, Token: token, PairingKey: key,
	})
	return &signed, err
}

// withOffer returns the record of a new peer. If the peer has made an offer that this site can take, the pairing uses
// pairing keys from its start.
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

	for _, known := range st.RecordsOf(peer.Peer) {
		// Where neither site requires keys there is no login to protect, and each process may have another site key.
		guarded := (c.node.Auth || known.Auth) && known.PairingKeys != events.PairingKeys{}
		if guarded && !isSameSite(known, peer, offer) {
			return nil, fault.New(fault.Denied,
				"the pool %q has a peer with the UUID of site %s, and nothing proves that they are the same: "+
					"if that site has a new key or an earlier version, first remove the peer at both sites", known.Pool, peer.Site)
		}
		peer.Bandwidth = known.Bandwidth // the cap belongs to the link, which all pools share
	}
	if signed != nil && st.SupportsPairingKeys() {
		peer.PairingKeys = events.PairingKeys{PairingKey: offer.PairingKey, PairingKeyOnly: true, DialsWithPairingKey: true}
	}
	return &peer, nil
}

// isSameSite reports whether a new record leads to the known site of its UUID, and nowhere else. A pairing key depends
// only on the UUID, so an impostor's address would get that site's logins. offer is verified, or empty.
func isSameSite(known, peer events.PeerAdded, offer api.KeyOffer) bool {
	switch {
	case peer.Key != known.Key:
		return false
	case peer.URL == "": // this site never logs in there
		return true
	}
	if offer.PairingKey == "" { // nothing signed vouches for the address
		return false
	}
	vouched := slices.Concat(peers.Addresses(known.URL), peers.Addresses(offer.URL))
	isUnvouched := func(address string) bool { return !slices.Contains(vouched, address) }
	authorityIsVouched := slices.Contains([]string{"", known.Authority, offer.Authority}, peer.Authority)
	return authorityIsVouched && !slices.ContainsFunc(peers.Addresses(peer.URL), isUnvouched)
}
