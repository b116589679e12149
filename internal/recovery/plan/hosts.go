package plan

import (
	"context"
	"maps"
	"slices"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/redact"
	"tidemark/internal/guest/hypervisor"
)

// listHosts fills s.hosts with this site's hypervisors and, for a fail-over or fail-back, with those of the other sites
// after them. If the plan names no hypervisor for a peer, the peer's own host is used, if that is known. A URI that is
// listed twice is recorded as an alias of its first entry.
func (s *survey) listHosts() {
	own := s.Plan.At(s.site)
	for _, uri := range own.Hypervisors {
		s.hosts = append(s.hosts, &host{driver: s.newDriver(uri, own), uri: withoutPassword(uri), site: s.site, here: true})
	}
	if !s.moves() {
		return
	}

	others := map[string]Site{}
	hostOf := map[string]string{} // the URI of each peer's own host
	maps.Copy(others, s.Plan.Sites)
	for _, p := range s.peers {
		if uri := s.PeerHosts[p.Peer]; uri != "" {
			others[p.Site] = others[p.Site].orAt(uri)
			hostOf[p.Site] = uri
		}
	}
	delete(others, s.site)

	for _, site := range slices.Sorted(maps.Keys(others)) {
		for _, uri := range others[site].Hypervisors {
			h := &host{driver: s.newDriver(uri, others[site]), uri: withoutPassword(uri), site: site}
			if first, known := lists.Find(s.hosts, func(o *host) bool { return o.uri == h.uri }); known {
				first.aliases = append(first.aliases, h)
			} else if !isThisMachine(uri) || hostOf[site] == LocalHypervisor { // a local URI works only on that site's own host
				s.hosts = append(s.hosts, h)
			}
		}
	}
}

// withoutPassword returns a libvirt URI without its password, for messages. It keeps the user's name, which
// [redact.URL] would take for a token and hide.
func withoutPassword(uri string) string {
	if u, err := hypervisor.ParseURI(uri); err == nil {
		return u.Redacted()
	}
	return redact.URL(uri)
}

// isThisMachine reports whether a URI means whichever machine runs the command.
func isThisMachine(uri string) bool {
	u, err := hypervisor.ParseURI(uri)
	return err == nil && u.Host == "" && !u.Query().Has("socket")
}

// dropAliases removes from s.hosts each entry that leads to the same machine as an earlier entry. Otherwise, the
// machine's guests would seem to run twice, and a forced move would cut the power of guests that already run at this
// site. Two entries are the same machine if both UUID and host name are equal, because different mainboards can have
// the same UUID.
func (s *survey) dropAliases(ctx context.Context) {
	var kept []*host
	for _, h := range s.hosts {
		same := func(o *host) bool {
			return h.has.uuid != "" && o.has.uuid == h.has.uuid && o.hostname(ctx) == h.hostname(ctx)
		}
		if first, known := lists.Find(kept, same); known {
			first.aliases = append(first.aliases, h)
			h.close()
		} else {
			kept = append(kept, h)
		}
	}
	s.hosts = kept
}
