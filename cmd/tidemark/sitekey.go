package main

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// checkSiteKey rejects a node whose key differs from the site's key at its peers, because replication of its
// directories would stop. The process that embeds NATS provides the site's key. The check passes if there is no such
// process, or no peer requires a key.
func (p *process) checkSiteKey(ctx context.Context) error {
	if p.nats != nil || !p.cfg.serves(serviceReplayer) && !p.cfg.serves(serviceJournal) && !p.cfg.serves(servicePolicy) {
		return nil
	}
	info, err := rpc.Call[api.LogInfoReply](ctx, p.bus.Conn(), api.LogInfo, api.Nothing{})
	if err != nil || info.SiteKey == "" || info.SiteKey == p.creds.dialer.Public() {
		return nil //nolint:nilerr // an outside server, or the first release
	}
	site, err := peerWithAuth(ctx, p.bus)
	if err != nil || site == "" {
		return err
	}
	own := cmp.Or(p.cfg.auth.siteKey, filepath.Join(p.cfg.data, siteKey+keyExtension))
	return fault.New(fault.Denied,
		"%s is not the key with which this site comes in at its peers, such as %s: name a copy of the site's own with --site-key (site.nk in the data folder of the process that embeds NATS)", own, site)
}

// peerWithAuth returns the name of a peer that requires a key, or "".
func peerWithAuth(ctx context.Context, b *bus.Bus) (string, error) {
	end, err := b.State(ctx, events.StreamPools)
	if err != nil {
		return "", fmt.Errorf("read the site's peers: %w", err)
	}
	guarded := map[[2]string]string{} // names, by pool and UUID
	err = b.ReadTo(ctx, events.StreamPools, end.First, end.Last, func(m bus.Message) error {
		fact, _ := events.Unmarshal(m.Data) // skip an unreadable message, as every fold does
		switch f := fact.(type) {
		case *events.PeerAdded:
			delete(guarded, [2]string{f.Pool, f.Peer})
			if f.Auth {
				guarded[[2]string{f.Pool, f.Peer}] = f.Site
			}
		case *events.PeerRemoved:
			delete(guarded, [2]string{f.Pool, f.Peer})
		}
		return nil
	})
	if err != nil {
		return "", fmt.Errorf("read the site's peers: %w", err)
	}
	for _, site := range guarded {
		return site, nil
	}
	return "", nil
}
