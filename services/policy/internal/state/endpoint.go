package state

import (
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
)

// Endpoint returns the addresses and security settings with which other machines connect to the whole site. own has the
// same information for the one node that is named. If any node of a cluster has a certificate from the site's
// certificate authority, the result names that authority. The result then lists only the TLS addresses, because a
// client that is given an authority insists on TLS.
func (s *State) Endpoint(node string, own api.Endpoint, at events.Instant) api.Endpoint {
	all := api.Endpoint{URL: s.SiteAddress(own.URL, at), Auth: own.Auth, Authority: own.Authority}
	listed := peers.Addresses(all.URL)
	for _, other := range slices.Sorted(maps.Keys(s.Addresses)) {
		for _, service := range []string{events.ServiceJournal, events.ServiceReplayer} {
			t := s.Traits[Key{other, service}]
			if all.Authority == "" && other != node && peers.Overlap(t.URL, all.URL) {
				all.Authority = t.Authority
			}
		}
	}
	secure := slices.DeleteFunc(listed, func(address string) bool { return !strings.HasPrefix(address, "tls://") })
	if all.Authority != "" && len(secure) > 0 {
		all.URL = peers.List(secure, urlBytesMax)
		all.Auth = true
	}
	return all
}
