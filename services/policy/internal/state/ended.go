package state

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// HasEnded reports whether a directory is a replica whose primary has removed it. A promotion leaves the setting alone,
// because it may be refused.
func (d *Directory) HasEnded() bool {
	return d.Settings.Ended.Site != "" && d.Intent.Role == events.Slave
}

// End returns the end of a replica, or nil.
func (d *Directory) End() *events.DirectoryEnd {
	if !d.HasEnded() {
		return nil
	}
	return new(d.Settings.Ended)
}

// WithEnd returns the fact that records the end of a replica. The zero end lets it follow again.
func (d *Directory) WithEnd(end events.DirectoryEnd, now events.Instant) events.Fact {
	settings := d.Settings
	settings.Ended = end
	return settings.Fact(d, now)
}

// Ended returns the ended replica that has a name, or nil.
func (s *State) Ended(name events.DirectoryName) *Directory {
	if d, err := s.FindActive(name); err == nil && d.HasEnded() {
		return d
	}
	return nil
}

// WasFreed reports whether the last directory of a name was an ended replica, which is gone or being removed.
func (s *State) WasFreed(name events.DirectoryName) bool {
	if d := s.Directories[s.Names[name]]; d != nil {
		return d.Removing && d.Removal.Ended != nil
	}
	for _, d := range s.Forgotten {
		if d.Name == name && d.Removal.Ended != nil && d.Mapping.epoch() == s.Epochs[name] { // the last one has the name's epoch
			return true
		}
	}
	return false
}

// applyRemoval begins a removal. If the directory is a replica in a followed tree and has not ended, its name is excluded
// from the tree, which would otherwise add the replica again.
func (s *State) applyRemoval(d *Directory, f *events.DirectoryRemoved) {
	d.Removing = true
	d.IfEmpty = f.IfEmpty
	d.Removal = Removal{f.At, f.Ended}
	_, tree := s.Trees.nearest(d.Name, 0)
	if tree.Followed && d.Intent.Role == events.Slave && f.Ended == nil {
		s.Trees.Excluded[d.Name] = true
	}
}

// Removal is what is kept of the last [events.DirectoryRemoved] of a directory.
type Removal struct {
	At    events.Instant
	Ended *events.DirectoryEnd
}

// Exclusions returns the sorted names of the directories and trees that an operator has left out of followed trees.
func (s *State) Exclusions() (all []string) {
	add := func(name events.DirectoryName) {
		if _, tree := s.Trees.Containing(name); tree.Followed {
			all = append(all, name.String())
		}
	}
	for name := range s.Trees.Excluded {
		add(name)
	}
	for _, d := range s.Directories {
		if d.IsKept() {
			add(d.Name)
		}
	}
	for at, tree := range s.Trees.Marks {
		if !tree.Followed && tree.markedAfter(s.Trees.Ended[at.Pool]) {
			all = append(all, api.TreeName(at))
		}
	}
	slices.Sort(all)
	return all
}

// endOf returns what this site can tell a peer about the end of a directory, or nil. The removal of a replica says
// nothing about its primary.
func (s *State) endOf(d *Directory) *events.DirectoryEnd {
	switch {
	case d.Removing && d.Intent.Role == events.Master:
		return &events.DirectoryEnd{Site: s.Site.Name, At: d.Removal.At}
	case d.Removing:
		return d.Removal.Ended
	}
	return d.End()
}

// identityOf is [State.HistoryOf] for a directory that may be forgotten. A replica that has never had a source gets its
// own ID, which no other copy has.
func (s *State) identityOf(d *Directory) string {
	return cmp.Or(d.History, s.Measures[d.ID].History, string(d.ID))
}

// isRevived reports whether the name of a removed or ended directory is in use again, by a directory of the same history.
func (s *State) isRevived(d *Directory) bool {
	current := s.Directories[s.Names[d.Name]]
	return current != nil && s.endOf(current) == nil && s.identityOf(current) == s.identityOf(d)
}

// RemovedHistories returns the sorted histories that had a name, and that their primaries have removed or are removing.
func (s *State) RemovedHistories(name events.DirectoryName) (all []string) {
	add := func(d *Directory) {
		if d == nil || d.Name != name {
			return
		}
		if s.endOf(d) != nil && !s.isRevived(d) {
			all = append(all, s.identityOf(d))
		}
	}
	add(s.Directories[s.Names[name]])
	if _, reused := s.Epochs[name]; reused {
		for _, d := range s.Forgotten {
			add(d)
		}
	}
	for _, id := range s.Renamed[name] {
		if d := cmp.Or(s.Directories[id], s.Forgotten[id]); d != nil {
			add(d.under(name))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// under returns the directory as it was under a former name.
func (d *Directory) under(name events.DirectoryName) *Directory {
	former := *d
	former.Name = name
	return &former
}

// RemovedAmong answers [api.SharedFilter].Removed. A primary's removal counts once it can no longer be refused.
func (s *State) RemovedAmong(f api.SharedFilter) []api.SharedDirectory {
	all := []api.SharedDirectory{}
	add := func(d *Directory) {
		end := s.endOf(d)
		if end == nil || d.Name.Pool != f.Pool {
			return
		}
		history := s.identityOf(d)
		if slices.Contains(f.Removed, history) && (f.Revived || !s.isRevived(d)) {
			all = append(all, api.SharedDirectory{Directory: api.Directory{Pool: f.Pool, Path: d.Name.Path, Ended: end}, History: history})
		}
	}
	for _, d := range s.Forgotten {
		add(d)
	}
	for _, d := range s.Directories {
		if d.Intent.Role == events.Slave {
			add(d)
		}
	}
	for name, ids := range s.Renamed {
		for _, id := range ids {
			if d := cmp.Or(s.Directories[id], s.Forgotten[id]); d != nil && d.Intent.Role == events.Slave {
				add(d.under(name))
			}
		}
	}
	return all
}

// withoutRemoved leaves out the replicas that peers still have of removed directories, because they have not heard of
// the removal yet, or run an earlier release.
func (s *State) withoutRemoved(o Offer) Offer {
	if removed := s.RemovedHistories(o.Name); len(removed) > 0 {
		o.Copies = slices.DeleteFunc(slices.Clone(o.Copies), func(c OfferedCopy) bool {
			return c.Role == events.Slave && (c.History == "" || slices.Contains(removed, c.History))
		})
	}
	return o
}

// CheckEndSupport returns an error while a node runs a release that knows no ended replicas.
func (s *State) CheckEndSupport() error {
	ends := func(t events.Traits) bool { return t.Ends }
	if node := s.nodeLacking(ends); node != "" {
		return fault.New(fault.VersionMismatch, "node %s, or the notifier, runs a release that cannot keep, free or rename an ended replica: upgrade all of this site's nodes first", node)
	}
	if node := s.downNodeLacking(ends); node != "" {
		return fault.New(fault.VersionMismatch, "node %s is down, and last ran a release that cannot keep, free or rename an ended replica: upgrade and start it, or remove it from the cluster", node)
	}
	return nil
}

// EndForRemoval returns the end that a directory's removal records, or nil. A node of an earlier release excludes the
// name from its tree at any removal. While the site has such a node, no end is recorded, so that all nodes do the same.
func (s *State) EndForRemoval(d *Directory) *events.DirectoryEnd {
	if s.CheckEndSupport() != nil {
		return nil
	}
	return d.End()
}

// whyNameIsBlocked says why an ended replica that an operator keeps cannot be renamed, to leave its name in a followed
// tree to a new directory. It returns "" if nothing prevents that, and for any other ended replica, which has a warning
// anyway.
func (s *State) whyNameIsBlocked(d *Directory) string {
	if !d.HasEnded() || !d.Settings.Ended.Kept {
		return ""
	}
	if alreadyRenamed := events.FirstPath(d.Name.Path, d.ID) != d.Name.Path; alreadyRenamed {
		return ""
	}
	_, tree := s.Trees.Containing(d.Name)
	if _, err := s.Rename(d, 0); err != nil && tree.Followed {
		return "no new directory of its name is mirrored, because this copy cannot be renamed: " + err.Error()
	}
	return ""
}

// Rename returns the fact with which an ended replica leaves its name to a new directory.
func (s *State) Rename(d *Directory, now events.Instant) (events.Fact, error) {
	to, err := CheckName(events.DirectoryName{Pool: d.Name.Pool, Path: events.EndedPath(d.Name.Path, d.ID)})
	if err != nil {
		return nil, err
	}
	if err := s.CheckEndSupport(); err != nil {
		return nil, err
	}
	if err := s.CheckNameFree(to); err != nil {
		return nil, err
	}
	return &events.DirectoryRenamed{Directory: d.ID, Pool: to.Pool, Path: to.Path, Epoch: d.Mapping.epoch(), At: now}, nil
}

// applyRename gives an ended replica its new name, unless that is taken or is not the one that [State.Rename] chooses.
func (s *State) applyRename(d *Directory, f *events.DirectoryRenamed) {
	to := events.DirectoryName{Pool: d.Name.Pool, Path: f.Path}
	if _, taken := s.Names[to]; taken || f.Path != events.EndedPath(d.Name.Path, d.ID) {
		return
	}
	delete(s.Names, d.Name)
	s.Renamed[d.Name] = append(s.Renamed[d.Name], d.ID)
	d.Name = to
	d.RenamedAfter = f.Epoch
	s.Names[to] = d.ID
	s.Trees.Local[d.ID] = Origin{to, s.Trees.Local[d.ID].Created}
}
