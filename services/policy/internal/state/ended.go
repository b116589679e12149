package state

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// HasEnded reports whether a directory is a replica whose primary has removed the directory. The role is checked too,
// because a promotion does not clear the recorded end: the promotion may be refused, and the replica has then still
// ended.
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

// WasFreed reports whether the last directory with a name was an ended replica (one whose primary had removed the
// directory), and has been or is being removed here too.
func (s *State) WasFreed(name events.DirectoryName) bool {
	if d := s.Directories[s.Names[name]]; d != nil {
		return d.Removing && d.Removal.Ended != nil
	}
	for _, d := range s.Forgotten {
		// Epochs has the highest epoch that was used under the name, which identifies the name's last directory.
		if d.Name == name && d.Removal.Ended != nil && d.Mapping.epoch() == s.Epochs[name] {
			return true
		}
	}
	return false
}

// applyRemoval marks a directory as being removed. If the directory is a replica in a followed tree (a path below which
// the site mirrors all of its peers' directories), its name is excluded from the tree. Otherwise the tree would add the
// replica again. No exclusion is needed if the replica has ended, that is, if its primary has removed the directory.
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
		// A mark from before the pool's last removal belongs to the removed pool, and is ignored.
		if !tree.Followed && tree.markedAfter(s.Trees.Ended[at.Pool]) {
			all = append(all, api.TreeName(at))
		}
	}
	slices.Sort(all)
	return all
}

// endOf returns which site removed a directory as its primary, and when, as far as this site knows. It returns nil if
// no such removal is known. Removing a replica here says nothing about the primary, so it gives a result only if the
// replica had already recorded the primary's removal.
func (s *State) endOf(d *Directory) *events.DirectoryEnd {
	switch {
	case d.Removing && d.Intent.Role == events.Master:
		return &events.DirectoryEnd{Site: s.Site.Name, At: d.Removal.At}
	case d.Removing:
		return d.Removal.Ended
	}
	return d.End()
}

// identityOf returns the ID of a directory's history, which all copies of the directory share at all sites. Unlike
// [State.HistoryOf], it also works for a directory whose removal is complete. For a replica that has never had a
// source, it returns the replica's own ID, which matches no other copy.
func (s *State) identityOf(d *Directory) string {
	return cmp.Or(d.History, s.Measures[d.ID].History, string(d.ID))
}

// isRevived reports whether the name of a removed or ended directory is in use again, by a directory of the same history.
func (s *State) isRevived(d *Directory) bool {
	current := s.Directories[s.Names[d.Name]]
	return current != nil && s.endOf(current) == nil && s.identityOf(current) == s.identityOf(d)
}

// RemovedHistories returns the sorted history IDs of the directories that had a name here, and that their primaries
// have removed or are removing. A history ID identifies a directory across all sites. A history is left out if it is in
// use under that name again.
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
	if _, reused := s.Epochs[name]; reused { // Epochs has a name only if a forgotten directory had it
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

// RemovedAmong answers a peer that asks which of the histories in f.Removed (IDs that identify directories across
// sites) have been removed by their primaries. It returns an entry, with the site and time of the removal, for each
// such directory of the pool. A removal of this site's own primary counts only once it is complete, because it can be
// refused until then. A directory that is in use again is left out, unless f.Revived is set.
func (s *State) RemovedAmong(f api.SharedFilter) []api.SharedDirectory {
	all := []api.SharedDirectory{}
	add := func(d *Directory) {
		end := s.endOf(d)
		if end == nil || d.Name.Pool != f.Pool {
			return
		}
		history := s.identityOf(d)
		if slices.Contains(f.Removed, history) && (f.Revived || !s.isRevived(d)) {
			removed := api.SharedDirectory{Pool: f.Pool, Path: d.Name.Path, Ended: end, History: history}
			// A replica's last promotion may have been discarded since.
			if a := s.Assignments[d.ID]; a != nil && d.Intent.Role == events.Master {
				removed.Replacing = a.Replacing
			}
			all = append(all, removed)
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

// withoutRemoved returns o, the peers' directories of one name, without the replicas of directories that their
// primaries are known to have removed. A peer still lists such a replica if it has not heard of the removal yet. If the
// name had such a removal, replicas of unknown history are left out too.
func (s *State) withoutRemoved(o Offer) Offer {
	if removed := s.RemovedHistories(o.Name); len(removed) > 0 {
		o.Copies = slices.DeleteFunc(slices.Clone(o.Copies), func(c OfferedCopy) bool {
			return c.Role == events.Slave && (c.History == "" || slices.Contains(removed, c.History))
		})
	}
	return o
}

// whyNameIsBlocked explains why d prevents a peer's new directory of the same name from being mirrored, or returns "".
// This happens if d is an ended replica (its primary has removed the directory) that an operator chose to keep, lies in
// a tree that the site follows as a whole, and cannot be renamed. An ended replica that is not kept gets no
// explanation, because it raises a warning anyway.
func (s *State) whyNameIsBlocked(d *Directory) prose.Text {
	if !d.HasEnded() || !d.Settings.Ended.Kept {
		return ""
	}
	if alreadyRenamed := events.FirstPath(d.Name.Path, d.ID) != d.Name.Path; alreadyRenamed {
		return ""
	}
	_, tree := s.Trees.Containing(d.Name)
	if _, err := s.Rename(d, 0); err != nil && tree.Followed {
		return prose.Sprintf("no new directory of its name is mirrored, because this copy cannot be renamed: %s", err)
	}
	return ""
}

// Rename returns the fact that renames an ended replica (one whose primary has removed the directory), so that a new
// directory can have the old name.
func (s *State) Rename(d *Directory, now events.Instant) (events.Fact, error) {
	to, err := CheckName(events.DirectoryName{Pool: d.Name.Pool, Path: events.EndedPath(d.Name.Path, d.ID)})
	if err != nil {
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
