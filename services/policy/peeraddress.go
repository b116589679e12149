package policy

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/peers"
)

// addressRetention is how long peers still receive the address of a node that is gone. Otherwise each restart would
// change the list, and every peer would record it again.
const addressRetention = 24 * time.Hour

// SiteAddress returns the address at which other sites reach this one, given this node's own. In a cluster it lists all
// nodes, and is the same on each of them.
func (s *State) SiteAddress(own string, at events.Instant) string {
	if len(s.Addresses) == 0 || CheckURL(own) != nil {
		return own
	}
	all := peers.Addresses(own)
	for node, list := range s.Addresses {
		recent := func(service string) bool {
			_, alive := s.Instances[Key{node, service}]
			gone, known := s.Gone[Key{node, service}]
			return alive || known && at.Sub(gone) < addressRetention
		}
		if CheckURL(list) == nil && slices.ContainsFunc([]string{events.ServiceJournal, events.ServiceReplayer}, recent) {
			all = append(all, peers.Addresses(list)...)
		}
	}
	return peers.List(all, urlBytesMax)
}

// SiteAddress is [state.State.SiteAddress] at the current time.
func (l *Log) SiteAddress(own string) string {
	return Get(l, func(state *State) string { return state.SiteAddress(own, Now()) })
}
