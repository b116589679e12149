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

// elsewhere is what the [watch] has seen of a directory at other sites, by their UUIDs. It outlasts the
// directory's lives.
type elsewhere struct {
	dir *host.Directory

	mu sync.Mutex
	// splits are the split brains that were seen.
	splits map[string]*api.Split
	// copies are the sites that have one, as the last look at each found.
	copies map[string]events.PeerAdded
	// noCopy is when a site answered that it has none, if that was its last answer.
	noCopy map[string]time.Time
	// fullDisks are those that were heard of.
	fullDisks map[string]string
}

func newElsewhere(dir *host.Directory) *elsewhere {
	return &elsewhere{
		dir:       dir,
		splits:    map[string]*api.Split{},
		copies:    map[string]events.PeerAdded{},
		noCopy:    map[string]time.Time{},
		fullDisks: map[string]string{},
	}
}

// setSplit notes what is so with a peer; nil: nothing is wrong. Listeners are told once as a
// split brain begins and once as it ends, whatever owner saw it first.
func (e *elsewhere) setSplit(ctx context.Context, peer events.PeerAdded, split *api.Split) {
	e.mu.Lock()
	was, seen := e.splits[peer.Peer]
	e.splits[peer.Peer] = split
	e.mu.Unlock()
	switch {
	case was == nil && split != nil:
		e.dir.Log.Error("split brain", "site", split.Peer, "parted", split.Common.String())
		e.dir.NoteAt(peer.Site, events.Diverged, events.Mark{Position: split.Common}, host.Summary(split))
	case was != nil && split == nil:
		e.dir.Log.Info("the split brain is resolved", "site", was.Peer)
		e.dir.NoteWith(peer.Site, events.Reunited, "")
	case !seen && e.dir.Lasts(ctx, peer.Site, events.Diverged):
		e.dir.NoteWith(peer.Site, events.Reunited, "")
	}
}

// keepOnly forgets what was seen of peers that are not to be kept.
func (e *elsewhere) keepOnly(keep func(peer string) bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for peer := range e.splits {
		if !keep(peer) {
			delete(e.splits, peer)
		}
	}
	maps.DeleteFunc(e.copies, func(peer string, _ events.PeerAdded) bool { return !keep(peer) })
}

// hasCopy notes whether another site has a copy.
func (e *elsewhere) hasCopy(peer events.PeerAdded, has bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.copies, peer.Peer)
	delete(e.noCopy, peer.Peer)
	if has {
		e.copies[peer.Peer] = peer
	} else {
		e.noCopy[peer.Peer] = time.Now()
	}
}

// lacksCopy reports whether a site has answered, after its replica was last heard, that it has no copy.
func (e *elsewhere) lacksCopy(site string, heard time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.noCopy[site].After(heard)
}

// withCopy returns the other sites that have a copy, by name.
func (e *elsewhere) withCopy() []events.PeerAdded {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.SortedFunc(maps.Values(e.copies), func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
}

// split returns the split brain that the directory is in, nil if it is in none. Of several
// it is that with the first site, by name.
func (e *elsewhere) split() *api.Split {
	e.mu.Lock()
	defer e.mu.Unlock()
	var first *api.Split
	for _, s := range e.splits {
		if s != nil && (first == nil || s.Peer < first.Peer) {
			first = s
		}
	}
	return first
}

// setFullDisk notes which disk of another site has no room for what that follows; empty: none.
func (e *elsewhere) setFullDisk(site, disk string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.fullDisks[site] = disk
}

// fullDiskAt returns what is known of a site's disks.
func (e *elsewhere) fullDiskAt(site string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.fullDisks[site]
}
