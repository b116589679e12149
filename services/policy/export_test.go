package policy

import (
	"context"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// SharedList is what a peer is answered.
func (s *Service) SharedList(ctx context.Context, r api.SharedFilter) ([]api.SharedDirectory, error) {
	return s.commands.SharedList(ctx, r)
}

// EndedBy ends what another site says that it has ended.
func (s *Service) EndedBy(ctx context.Context, site string, e api.Ending, since events.Instant) (events.PeerAdded, error) {
	return s.monitor.RemoveEndedPeer(ctx, site, e, since)
}

// HasMoved looks whether a site is to be reached at another address, of which it has always spoken.
func (s *Service) HasMoved(ctx context.Context, site, url string) (bool, error) {
	return s.monitor.HasMoved(ctx, statelog.Get(s.stateLog, func(st *state.State) state.Relation { return st.Relation(site, statelog.Now()) }), api.Address{Node: "n", URL: url}, false)
}
