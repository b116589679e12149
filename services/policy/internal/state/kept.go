package state

import (
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// IsKept reports whether a directory is a replica that an operator has removed, but whose data is kept because it may
// have been the only copy. Such a replica keeps its name, seats, files and journal, and is paused. Commands and peers
// do not see it.
func (d *Directory) IsKept() bool {
	// A stream of release 0.3.0 or earlier may have a promotion of such a replica, so the role is checked too.
	paused := d.Settings.Removed && d.Settings.Paused
	return paused && !d.Removing && d.Intent.Role == events.Slave
}

// Kept returns the removed replica of a name whose copy is kept, or nil.
func (s *State) Kept(name events.DirectoryName) *Directory {
	if d := s.Directories[s.Names[name]]; d != nil && d.IsKept() {
		return d
	}
	return nil
}

// KeptList describes the removed replicas of a pool, or of all pools if pool is empty, sorted by name.
func (s *State) KeptList(pool string, now events.Instant) []api.Directory {
	out := []api.Directory{}
	for id, d := range s.Directories {
		if d.IsKept() && (pool == "" || d.Name.Pool == pool) {
			out = append(out, s.Describe(id, now))
		}
	}
	slices.SortFunc(out, func(a, b api.Directory) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Keep returns the fact that hides and pauses a replica without deleting its copy, if removed is true. If removed is
// false, the fact brings such a replica back.
func (d *Directory) Keep(removed bool, now events.Instant) events.Fact {
	settings := d.Settings
	settings.Removed = removed
	settings.Paused = removed
	return settings.Fact(d, now)
}

// KeptText says what can be done with the kept copy of a removed replica.
func KeptText(name events.DirectoryName) prose.Text {
	return prose.Sprintf("the replica was removed here, and its copy is kept: %s", hints.Kept(name))
}

// PrimaryMayBeLost reports whether a directory's primary may have been lost, given each peer's account of the
// directory. That is so if no peer is serving the directory for writes, although some peer is the primary, or did not
// answer and so may be the primary.
func PrimaryMayBeLost(copies []api.PeerCopy) bool {
	serves := func(p api.PeerCopy) bool { return p.TakesWrites() && !p.Unserved }
	mayBePrimary := func(p api.PeerCopy) bool { return p.IsPrimary() || (p.Error != "" && p.Role == "") }
	return !slices.ContainsFunc(copies, serves) && slices.ContainsFunc(copies, mayBePrimary)
}
