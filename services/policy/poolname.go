package policy

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// otherName returns a pool's name in the form of [events.PeerAdded.RemotePool]: empty if it equals the known name.
//
// A pool may have another name at a peer. A request always uses the names of the site that receives it, so grants and
// replies need no translation.
func otherName(name, known string) string {
	if name == known {
		return ""
	}
	return name
}

// CheckPairable returns an error if a pool cannot be paired with a pool of another site. Two sites pair their pools one
// to one, because journals identify a follower by site and node.
func (s *State) CheckPairable(pool, site, there string) error {
	for _, name := range slices.Sorted(maps.Keys(s.Pools)) {
		peer, ok := s.Pools[name].Peers[site]
		nameOmitted := peer.Direction == events.SendOnly && peer.RemotePool == "" // a peer may have omitted the name for release 0.1.0; it checks too
		if ok && !nameOmitted && (name == pool) != (peer.PoolThere() == there) {
			return fault.New(fault.Exists,
				"the pool %q of site %s is shared with the pool %q of site %s already, and two sites pair their pools one to one: remove that peer first",
				name, s.Site.Name, peer.PoolThere(), peer.Site)
		}
	}
	return s.Pools[pool].CheckShareable(pool)
}
