package journal

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// peerCopies is what [splitBrainWatch] has found out about a directory at other sites, by site UUID. It outlasts the
// directory's openings.
type peerCopies struct {
	dir *host.Directory

	mu sync.Mutex
	// splits has the split brain with each checked site, or nil.
	splits map[string]*api.Split
	// copies has the sites that had a copy at their last check.
	copies map[string]events.PeerAdded
	// noCopy is when a site replied that it has no copy, if that was its last reply.
	noCopy map[string]time.Time
	// fullDisks has the full disk that each site has reported.
	fullDisks map[string]string
}

func newPeerCopies(dir *host.Directory) *peerCopies {
	return &peerCopies{
		dir:       dir,
		splits:    map[string]*api.Split{},
		copies:    map[string]events.PeerAdded{},
		noCopy:    map[string]time.Time{},
		fullDisks: map[string]string{},
	}
}

// setSplit records the split brain with a peer, or nil for none. One event is published when a split brain begins and
// one when it ends, even if an earlier owner saw the beginning.
func (p *peerCopies) setSplit(ctx context.Context, peer events.PeerAdded, split *api.Split) {
	p.mu.Lock()
	was, seen := p.splits[peer.Peer]
	p.splits[peer.Peer] = split
	p.mu.Unlock()
	switch {
	case was == nil && split != nil:
		p.dir.Log.Error("split brain", "site", split.Peer, "parted", split.Common.String())
		p.dir.NoteAt(peer.Site, events.Diverged, events.Mark{Position: split.Common}, host.Summary(split))
	case was != nil && split == nil:
		p.dir.Log.Info("the split brain is resolved", "site", was.Peer)
		p.dir.NoteWith(peer.Site, events.Reunited, "")
	case !seen && p.dir.Lasts(ctx, peer.Site, events.Diverged):
		p.dir.NoteWith(peer.Site, events.Reunited, "")
	}
}

// keepOnly drops the records of the peers for which keep returns false.
func (p *peerCopies) keepOnly(keep func(peer string) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for peer := range p.splits {
		if !keep(peer) {
			delete(p.splits, peer)
		}
	}
	maps.DeleteFunc(p.copies, func(peer string, _ events.PeerAdded) bool { return !keep(peer) })
}

// setHasCopy records whether another site has a copy.
func (p *peerCopies) setHasCopy(peer events.PeerAdded, has bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.copies, peer.Peer)
	delete(p.noCopy, peer.Peer)
	if has {
		p.copies[peer.Peer] = peer
	} else {
		p.noCopy[peer.Peer] = time.Now()
	}
}

// lacksCopy reports whether a site has replied, after its replica was last seen, that it has no copy.
func (p *peerCopies) lacksCopy(site string, lastSeen time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.noCopy[site].After(lastSeen)
}

// withCopy returns the other sites that have a copy, sorted by name.
func (p *peerCopies) withCopy() []events.PeerAdded {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.SortedFunc(maps.Values(p.copies), func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
}

// split returns the directory's split brain, or nil. Of several it returns the one with the first site by name.
func (p *peerCopies) split() *api.Split {
	p.mu.Lock()
	defer p.mu.Unlock()
	var first *api.Split
	for _, s := range p.splits {
		if s != nil && (first == nil || s.Peer < first.Peer) {
			first = s
		}
	}
	return first
}

// setFullDisk records which disk of another site is too full to follow; empty for none.
func (p *peerCopies) setFullDisk(site, disk string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fullDisks[site] = disk
}

// fullDiskAt returns the full disk that a site has reported, if any.
func (p *peerCopies) fullDiskAt(site string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fullDisks[site]
}
