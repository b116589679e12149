package state

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// A pool may follow another pool of its own site. The two are ordinary peers, with one fact each, so that limits, lists
// and removals need no special case. They exchange no hellos, and data flows one way.

// Counterpart returns the other pool's record of a peering within this site.
func (s *State) Counterpart(peer events.PeerAdded) (events.PeerAdded, bool) {
	if other := s.Pools[peer.RemotePool]; peer.SameSite && other != nil {
		for _, back := range other.Peers {
			if back.SameSite && back.RemotePool == peer.Pool {
				return back, true
			}
		}
	}
	return events.PeerAdded{}, false
}

// CheckLocalCopy returns an error if a pool cannot follow another pool of this site. Such a pool does nothing else for
// as long as it exists, so the pool alone marks each of its replicas as not promotable.
func (s *State) CheckLocalCopy(pool, of string) error {
	switch p := s.Pools[pool]; {
	case p.CopyOf != "" && len(p.Peers) > 0:
		return fault.New(fault.Exists, "the pool %q follows the pool %q of this site already", pool, p.CopyOf)
	case len(p.Peers) > 0, p.CopyOf != of && !s.hasOnlyCopies(pool, of):
		return fault.New(fault.Busy, "the pool %q has peers or directories: only a new pool can follow another of its own site", pool)
	}
	return nil
}

// hasOnlyCopies reports whether every directory of a pool is a replica of one in another pool. That is true of a new
// pool, and after the site has lost its pool records.
func (s *State) hasOnlyCopies(pool, of string) bool {
	for path := range s.PathsIn(pool) {
		id, original := s.Names[events.DirectoryName{Pool: pool, Path: path}], s.Names[events.DirectoryName{Pool: of, Path: path}]
		if history := s.HistoryOf(id); s.Directories[id].Owned || history == "" || history != s.HistoryOf(original) {
			return false
		}
	}
	return true
}

// CheckShareable refuses further peers for a pool that follows another pool of this site.
func (p *Pool) CheckShareable(name string) error {
	if p.CopyOf == "" {
		return nil
	}
	return fault.New(fault.Busy, "the pool %q is a copy of the pool %q at the same site, and has no other peers: share that one", name, p.CopyOf)
}

// original returns the name of the local directory that a same-site replica copies.
func (v *view) original() (name events.DirectoryName, ok bool) {
	p := v.s.Pools[v.d.Name.Pool]
	if p == nil || p.CopyOf == "" {
		return name, false
	}
	return events.DirectoryName{Pool: p.CopyOf, Path: v.d.Name.Path}, true
}

// originalNode returns the node of a same-site replica's original, or "" if there is none.
func (v *view) originalNode() string {
	if name, ok := v.original(); ok {
		if d := v.s.Directories[v.s.Names[name]]; d != nil {
			return d.Mapping.Owner.Node
		}
	}
	return ""
}

// sharesNodeWithOriginal reports whether a replica is on the same node as its original, where it protects least.
func (v *view) sharesNodeWithOriginal() bool {
	return v.d.Mapping.Owner.Node != "" && v.d.Mapping.Owner.Node == v.originalNode()
}

// checkPromotable refuses to promote a second copy of a directory at this site, even one that arrived through other
// sites. A tag carries the site number but not the pool, so the two copies would give the same tag to different
// histories.
func (v *view) checkPromotable() error {
	other, second := v.original()
	history := v.s.HistoryOf(v.d.ID)
	for pool := range v.s.Pools {
		d := v.s.Directories[v.s.Names[events.DirectoryName{Pool: pool, Path: v.d.Name.Path}]]
		if d != nil && d != v.d && (d.Owned || d.Intent.Role == events.Master) && history != "" && v.s.HistoryOf(d.ID) == history {
			other, second = d.Name, true
		}
	}
	if !second {
		return nil
	}
	return fault.New(fault.Busy,
		"%s is a second copy of %s at this site, and cannot be promoted: the two would give out the same tags. Its images can be read, and copied into new ones with nbdcopy",
		v.d.Name, other)
}

// forgottenTag returns the highest tag of the removed directories that may share this one's history. Any with the same
// path counts, because an unnecessarily high tag is harmless.
func (v *view) forgottenTag() (tag events.Tag) {
	for id, d := range v.s.Forgotten {
		if a := v.s.Assignments[id]; a != nil && d.Name.Path == v.d.Name.Path {
			tag = max(tag, a.Tag)
		}
	}
	return tag
}
