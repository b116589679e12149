package journal

import (
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

// noteRemovals asks the peer s.peer which directories it has removed, and records the answers. It asks only about those
// of s.directories whose primary here has been replaced. A fail-back skips a removed directory, so the status must not
// advise a fail-back for it. listed has the directories that the peer has now.
func (s survey) noteRemovals(ctx context.Context, conn *nats.Conn, listed []api.SharedDirectory) {
	roles := map[string]events.Role{}
	for _, there := range listed {
		roles[there.Path] = there.Role
	}

	var asked []*directory
	// Revived also asks for the removals of directories that the peer has in use again. RemovalAmong, below, decides
	// whether such a removal still counts.
	filter := api.SharedFilter{Pool: s.peer.PoolThere(), Revived: true}
	for _, d := range s.directories {
		od, err := d.current()
		replaced := err == nil && od.servesReplaced.Load()
		if !replaced || roles[d.dir.Name.Path] == events.Master {
			d.peerCopies.setRemoval(s.peer.Peer, nil)
			continue
		}
		asked = append(asked, d)
		filter.Removed = append(filter.Removed, od.Store.Identity().History)
	}

	removals, err := api.Removals(ctx, api.ToSite(conn), filter)
	if err != nil { // the next poll asks again
		return
	}
	for i, d := range asked {
		hasCopy := roles[d.dir.Name.Path] != ""
		d.peerCopies.setRemoval(s.peer.Peer, d.ownReplacement().RemovalAmong(removals, filter.Removed[i], hasCopy))
	}
}

func (p *peerCopies) setRemoval(site string, end *events.DirectoryEnd) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removals[site] = end
}

// removal returns a peer's record that it has removed the directory, for [api.Replacement].Removed. It returns nil if
// none of the peers that currently answer has such a record. It also returns nil if some peer is the directory's
// primary, because that peer has revived the directory.
func (p *peerCopies) removal() *events.DirectoryEnd {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.replacements {
		if r != nil && r.Sides.Theirs.Primary && !r.Sides.Theirs.Replaced { // it has revived the directory
			return nil
		}
	}
	removedAt := func(site string) bool { return p.removals[site] != nil && !p.silent[site] }
	site, _ := lists.Find(slices.Sorted(maps.Keys(p.removals)), removedAt)
	return p.removals[site]
}
