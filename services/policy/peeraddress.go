package policy

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/peers"
)

// addressKept is how long peers are still told the address of a node that is gone: a list that changed with every
// restart would be recorded anew at every peer.
const addressKept = 24 * time.Hour

// address returns where other sites reach this one, given where they reach this node: in a cluster, the
// addresses of all nodes, the same whichever of them says it.
func (s *State) address(own string, at events.Instant) string {
	if len(s.Addresses) == 0 || checkURL(own) != nil {
		return own
	}
	all := peers.Addresses(own)
	for node, list := range s.Addresses {
		recent := func(service string) bool {
			_, alive := s.Instances[Key{node, service}]
			gone, known := s.Gone[Key{node, service}]
			return alive || known && at.Sub(gone) < addressKept
		}
		if checkURL(list) == nil && slices.ContainsFunc([]string{events.ServiceJournal, events.ServiceReplayer}, recent) {
			all = append(all, peers.Addresses(list)...)
		}
	}
	return peers.List(all, urlBytesMax)
}

// address is [State.address] as of now.
func (l *ledger) address(own string) string {
	return look(l, func(state *State) string { return state.address(own, now()) })
}
