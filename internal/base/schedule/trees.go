package schedule

import (
	"cmp"
	"maps"
	"path"
	"slices"

	"tidemark/events"
)

// Root is what a schedule of the site applies to: the tree at a path, or only the directory there.
type Root struct {
	events.DirectoryName
	OfDirectory bool
}

// Trees is the fold of the schedules of a site's trees, by the tree's root and the schedule's name. The zero value is
// ready for use.
type Trees struct {
	ByRoot map[Root]map[string]events.TreeScheduleSet
}

// Evolve applies a fact of the stream DIRECTORIES. For a snapshot of the stream, fold its facts into a new value.
func (t *Trees) Evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.TreeScheduleSet:
		root := Root{events.DirectoryName{Pool: f.Pool, Path: f.Path}, f.OfDirectory}
		if t.ByRoot == nil {
			t.ByRoot = map[Root]map[string]events.TreeScheduleSet{}
		}
		if t.ByRoot[root] == nil {
			t.ByRoot[root] = map[string]events.TreeScheduleSet{}
		}
		t.ByRoot[root][f.Name] = *f
	case *events.TreeScheduleRemoved:
		root := Root{events.DirectoryName{Pool: f.Pool, Path: f.Path}, f.OfDirectory}
		delete(t.ByRoot[root], f.Name)
		if len(t.ByRoot[root]) == 0 {
			delete(t.ByRoot, root)
		}
		if len(t.ByRoot) == 0 {
			t.ByRoot = nil
		}
	}
}

// At returns the schedules of the tree with this root, by name. The caller must not modify them.
func (t *Trees) At(root Root) map[string]events.TreeScheduleSet {
	return t.ByRoot[root]
}

// All returns the schedules of all trees, sorted by tree and name. At one path, those of the directory alone come last.
func (t *Trees) All() (all []events.TreeScheduleSet) {
	for _, ofRoot := range t.ByRoot {
		all = slices.AppendSeq(all, maps.Values(ofRoot))
	}
	slices.SortFunc(all, func(a, b events.TreeScheduleSet) int {
		if a.Pool == b.Pool && a.Path == b.Path && a.OfDirectory != b.OfDirectory {
			if a.OfDirectory {
				return 1
			}
			return -1
		}
		return cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// For returns the schedules that apply to a directory, by name, or nil if there is none. Of several with one name, that
// of the nearest tree applies.
func (t *Trees) For(directory events.DirectoryName) (found map[string]events.TreeScheduleSet) {
	// Go up from the directory to the pool's root.
	for root := (Root{DirectoryName: directory}); ; root.Path = path.Dir(root.Path) {
		if outer := maps.Clone(t.ByRoot[root]); outer != nil {
			maps.Copy(outer, found) // the nearer ones win
			found = outer
		}
		if len(root.Path) <= 1 {
			return found
		}
	}
}

// BackupOnly returns the schedules that back up a directory without taking snapshots, by name: its own at this site and,
// at a replica, those of its trees that make backups.
func (t *Trees) BackupOnly(directory events.DirectoryName, role events.Role) map[string]events.TreeScheduleSet {
	found := map[string]events.TreeScheduleSet{}
	if role != events.Master {
		maps.Copy(found, t.For(directory))
		maps.DeleteFunc(found, func(_ string, s events.TreeScheduleSet) bool { return s.Settings.Backup.Repo == "" })
	}
	maps.Copy(found, t.ByRoot[Root{DirectoryName: directory, OfDirectory: true}])
	return found
}
