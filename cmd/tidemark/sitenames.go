package main

import (
	"context"

	"tidemark/internal/proto/api"
)

// SiteNames maps the UUIDs of this site and of a pool's peers to their names. It is empty if the site does not answer.
func (s *Client) SiteNames(ctx context.Context, pool string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Details)
	defer cancel()
	names := map[string]string{}
	peers, _ := Call[[]api.Peer](ctx, s, api.PeerList, api.Pool{Pool: pool}) // the caller shows UUIDs instead
	for _, p := range peers {
		names[p.Peer] = PeerName(p, peers)
	}
	if site, err := Call[api.Site](ctx, s, api.SiteInfo, api.Nothing{}); err == nil {
		names[site.UUID] = site.Name
	}
	return names
}

// PeerName returns a peer's site name. It adds the UUID only if another peer has the same name.
func PeerName(p api.Peer, all []api.Peer) string {
	for _, other := range all {
		if other.Site == p.Site && other.Peer != p.Peer {
			return p.Site + " (" + p.Peer + ")"
		}
	}
	return p.Site
}
