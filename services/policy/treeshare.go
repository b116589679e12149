package policy

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/fault"
)

// sharedList tells a peer which directories of a pool there are: more than [Service.directoryList] does, so that it
// need not ask for each.
func (s *Service) sharedList(ctx context.Context, r api.SharedFilter) ([]api.SharedDirectory, error) {
	all, err := s.directoryList(ctx, api.PoolFilter{Pool: r.Pool})
	if err != nil {
		return nil, err
	}
	var followers map[events.DirectoryID][]string
	if r.Followers {
		if followers, err = s.followers(ctx, r.Pool); err != nil {
			return nil, fault.New(codeOf(err), "read who follows the directories of the pool %q: %w", r.Pool, err)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]api.SharedDirectory, len(all))
	for i, d := range all {
		out[i] = api.SharedDirectory{Directory: d, History: s.state.historyOf(d.ID), Followers: followers[d.ID]}
	}
	return out, nil
}

// followers returns the names of the peers that are clients of the directories' journals.
func (s *Service) followers(ctx context.Context, pool string) (map[events.DirectoryID][]string, error) {
	names := map[string]string{}
	for _, peer := range s.peersOf(pool) {
		names[peer.Peer] = peer.Site
	}
	followers := map[events.DirectoryID][]string{}
	err := s.bus.Newest(ctx, events.StreamPositions, events.ClientsSubject("*"), func(fact events.Fact) {
		f, ok := fact.(*events.PositionCommitted)
		if !ok || f.Role == events.Master || f.State == events.ClientRemoved || f.State == events.ClientDisconnected {
			return
		}
		if site := names[f.Site]; site != "" && !slices.Contains(followers[f.Directory], site) {
			followers[f.Directory] = append(followers[f.Directory], site)
		}
	})
	return followers, err
}

// peersOf returns the peers of a pool, also those that cannot be asked.
func (s *Service) peersOf(pool string) []events.PeerAdded {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []events.PeerAdded
	if p := s.state.Pools[pool]; p != nil {
		for _, peer := range p.Peers {
			all = append(all, peer)
		}
	}
	return all
}
