package state

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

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
