package journal

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

// removal is a peer's last answer to the question whether it has removed a directory.
type removal struct {
	end      *events.DirectoryEnd // nil unless this primary is replaced or outdated, and the removal has come after that
	replaces bool                 // the record names a promotion that replaces this primary
	current  bool                 // the peer has not stopped following since its answer
	// asked is set unless the peer has been silent since. The answer holds while it lists the same copy, or still none.
	asked bool
	copy  events.DirectoryID
}

// noteRemovals asks the peer s.peer which of the survey's directories it has removed, and records the answers. A removal
// may be all that is left of a promotion that has replaced the primary here. And a fail-back skips a removed directory, so
// the status must not advise a fail-back for it. listed has the directories that the peer has now.
func (s survey) noteRemovals(ctx context.Context, conn *nats.Conn, listed []api.SharedDirectory) {
	copies := map[string]api.SharedDirectory{}
	for _, there := range listed {
		copies[there.Path] = there
	}

	var asked []*openDirectory
	// Revived also asks for the removals of directories that the peer has in use again. RemovalAmong, below, decides
	// whether such a removal still counts.
	filter := api.SharedFilter{Pool: s.peer.PoolThere(), Revived: true}
	for _, d := range slices.Concat(s.directories, s.followed) {
		od, err := d.current()
		if err != nil {
			continue
		}
		id := od.Store.Identity().History
		there := copies[d.dir.Name.Path]
		last := d.peerCopies.removalAt(s.peer.Peer)
		switch {
		case there.Role == events.Master && cmp.Or(there.History, id) == id:
			d.peerCopies.setRemoval(s.peer.Peer, removal{})
		case last.asked && last.copy == there.ID && d.ownReplacement().By == "":
			d.peerCopies.setRemoval(s.peer.Peer, removal{current: true, asked: true, copy: there.ID})
		default:
			asked = append(asked, od)
			filter.Removed = append(filter.Removed, id)
		}
	}

	removals, err := api.Removals(ctx, api.ToSite(conn), filter)
	if err != nil { // the next poll asks again
		return
	}
	for i, od := range asked {
		there := copies[od.Dir.Name.Path]
		found := removal{replaces: od.noteRemoval(ctx, s.peer, there.History, removals), current: true, asked: true, copy: there.ID}
		if own := od.res.ownReplacement(); own.By != "" && there.Role != events.Master {
			found.end = own.RemovalAmong(removals, filter.Removed[i], there.Role != "")
		}
		od.res.peerCopies.setRemoval(s.peer.Peer, found)
	}
}

func (p *peerCopies) setRemoval(site string, r removal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removals[site] = r
}

// doubtRemoval records that a site does not follow. Before it does again, it may take the directory over and remove it.
func (p *peerCopies) doubtRemoval(site string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.removals[site]
	r.current = false
	p.removals[site] = r
}

func (p *peerCopies) removalAt(site string) removal {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.removals[site]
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
	removedAt := func(site string) bool { return p.removals[site].end != nil && !p.silent[site] }
	site, _ := lists.Find(slices.Sorted(maps.Keys(p.removals)), removedAt)
	return p.removals[site].end
}
