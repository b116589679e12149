package policy

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// A pool may have another name at a peer. Whoever asks uses the names of the site that is asked, so grants and
// answers know nothing of that.

// otherName returns a pool's name as [events.PeerAdded.RemotePool] has it: empty if it is the known one.
func otherName(name, known string) string {
	if name == known {
		return ""
	}
	return name
}

// pairable says why a pool cannot be shared with one of another site. Two sites pair their pools one to one:
// journals know a follower by its site and node.
func (s *State) pairable(pool, site, there string) error {
	for _, name := range slices.Sorted(maps.Keys(s.Pools)) {
		peer, ok := s.Pools[name].Peers[site]
		untold := peer.Direction == events.SendOnly && peer.RemotePool == "" // perhaps: see askToJoin. That site checks, too.
		if ok && !untold && (name == pool) != (peer.PoolThere() == there) {
			return fault.New(fault.Exists,
				"the pool %q of site %s is shared with the pool %q of site %s already, and two sites pair their pools one to one: remove that peer first",
				name, s.Site.Name, peer.PoolThere(), peer.Site)
		}
	}
	return s.Pools[pool].shareable(pool)
}
