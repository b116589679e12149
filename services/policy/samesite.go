package policy

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// A pool may follow another of its own site. The two are peers like any others, by one fact each, so that limits,
// lists and removals need nothing of their own. Nobody is greeted, and nothing flows back.

// counterpart returns the same relation as the other pool knows it, if that is of this site.
func (s *State) counterpart(peer events.PeerAdded) (events.PeerAdded, bool) {
	if other := s.Pools[peer.RemotePool]; peer.SameSite && other != nil {
		for _, back := range other.Peers {
			if back.SameSite && back.RemotePool == peer.Pool {
				return back, true
			}
		}
	}
	return events.PeerAdded{}, false
}

// mayCopy says why a pool cannot follow another of this site. It does nothing else, for as long as it is there:
// so its name says of each replica in it that it must not be promoted.
func (s *State) mayCopy(pool, of string) error {
	switch p := s.Pools[pool]; {
	case p.CopyOf != "" && len(p.Peers) > 0:
		return fault.New(fault.Exists, "the pool %q follows the pool %q of this site already", pool, p.CopyOf)
	case len(p.Peers) > 0, p.CopyOf != of && !s.hasOnlyCopies(pool, of):
		return fault.New(fault.Busy, "the pool %q has peers or directories: only a new pool can follow another of its own site", pool)
	}
	return nil
}

// hasOnlyCopies reports whether each directory of a pool is a replica of one in another: it is new, or the site has
// lost what it knew of its pools.
func (s *State) hasOnlyCopies(pool, of string) bool {
	for path := range s.pathsIn(pool) {
		id, original := s.Names[events.DirectoryName{Pool: pool, Path: path}], s.Names[events.DirectoryName{Pool: of, Path: path}]
		if history := s.historyOf(id); s.Directories[id].Owned || history == "" || history != s.historyOf(original) {
			return false
		}
	}
	return true
}

// shareable refuses further peers to a pool that follows another of this site.
func (p *Pool) shareable(name string) error {
	if p.CopyOf == "" {
		return nil
	}
	return fault.New(fault.Busy, "the pool %q is a copy of the pool %q at the same site, and has no other peers: share that one", name, p.CopyOf)
}

// original returns the name of the directory of this site that a replica is a copy of.
func (v *placer) original() (name events.DirectoryName, ok bool) {
	p := v.s.Pools[v.d.Name.Pool]
	if p == nil || p.CopyOf == "" {
		return name, false
	}
	return events.DirectoryName{Pool: p.CopyOf, Path: v.d.Name.Path}, true
}

// originalNode returns the node that has the original of a replica; empty: there is none at this site.
func (v *placer) originalNode() string {
	if name, ok := v.original(); ok {
		if d := v.s.Directories[v.s.Names[name]]; d != nil {
			return d.Mapping.Owner.Node
		}
	}
	return ""
}

// besideOriginal reports whether a replica lies on the disk of its original, where it protects least.
func (v *placer) besideOriginal() bool {
	return v.d.Mapping.Owner.Node != "" && v.d.Mapping.Owner.Node == v.originalNode()
}

// promotable refuses a second copy of a directory at this site, also one that came by way of other sites. A tag
// carries the number of its site and nothing of a pool, so the two would give the same tag to different histories.
func (v *view) promotable() error {
	other, second := v.placer.original()
	history := v.s.historyOf(v.d.ID)
	for pool := range v.s.Pools {
		d := v.s.Directories[v.s.Names[events.DirectoryName{Pool: pool, Path: v.d.Name.Path}]]
		if d != nil && d != v.d && (d.Owned || d.Intent.Role == events.Master) && history != "" && v.s.historyOf(d.ID) == history {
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

// forgottenTag returns the highest tag of the removed directories that may have been of the same history. Any of
// the same path counts: a tag that is higher than it need be does no harm.
func (v *view) forgottenTag() (tag events.Tag) {
	for id, d := range v.s.Forgotten {
		if a := v.s.Assignments[id]; a != nil && d.Name.Path == v.d.Name.Path {
			tag = max(tag, a.Tag)
		}
	}
	return tag
}
