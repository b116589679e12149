package main

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"

	"tidemark/internal/auth/keys"
	"tidemark/internal/stream/natsd"
)

// keyring returns, by name, the keys that all nodes must share: the site's key for its peers, and the keys of its own
// users, which may connect to any node.
func (c *credentials) keyring() map[string]*keys.Key {
	all := map[string]*keys.Key{siteKey: c.dialer.Key}
	maps.Copy(all, c.own)
	return all
}

// offerKeys makes this node's keys available to the other nodes of the cluster.
func (p *process) offerKeys(inUse bool) error {
	ring := natsd.Keyring{Node: p.cfg.node, Seeds: map[string]string{}, InUse: inUse, Given: p.cfg.auth.siteKey != ""}
	for name, key := range p.creds.keyring() {
		seed, err := key.Seed()
		if err != nil {
			return fmt.Errorf("key of %s: %w", name, err)
		}
		ring.Seeds[name] = seed
	}
	p.member().Offer(ring)
	return nil
}

// adoptSiteKeys replaces the generated keys of a node that joins for the first time with the site's keys.
func (p *process) adoptSiteKeys(ctx context.Context) error {
	ring, err := p.member().SiteKeyring(ctx)
	if err != nil {
		return err
	}
	for name, own := range p.creds.keyring() {
		seed, known := ring.Seeds[name]
		if !known {
			continue
		}
		key, err := keys.Parse([]byte(seed))
		switch {
		case err != nil:
			return fmt.Errorf("key of %s at node %s: %w", name, ring.Node, err)
		case key.Public() == own.Public():
			continue
		case p.evidence.Founded() || name == siteKey && p.cfg.auth.siteKey != "":
			p.log.Warn("this node has another key than the others, and who knows only theirs refuses it: give all the same file", "key", name+keyExtension, "other_node", ring.Node)
			continue
		}
		if err := Replace(filepath.Join(p.cfg.data, name+keyExtension), seed+"\n"); err != nil {
			return fmt.Errorf("keep the site's key of %s: %w", name, err)
		}
		if name == siteKey {
			p.creds.dialer.Key = key
		} else {
			p.creds.own[name] = key
		}
	}
	return p.offerKeys(true)
}
