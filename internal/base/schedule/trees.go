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

// Evolve applies a fact of the stream DIRECTORIES that sets or removes the schedule of a tree, which is a path with all
// directories below it. Evolve ignores all other facts, including a snapshot of the stream. For a snapshot, the caller
// must apply the snapshot's facts to a new Trees.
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

// All returns all schedules that the site has set for trees of directories, sorted by pool, path and name. At each
// path, the schedules for only the directory at that path (OfDirectory) come after the schedules for the whole tree.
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

// For returns the schedules that a directory inherits from the trees that contain it, by name, or nil if there are
// none. A tree is a path with all directories below it. If several trees have a schedule of the same name, the schedule
// of the innermost tree applies.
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

// BackupOnly returns the schedules that back up a directory without taking snapshots, by name. They include the
// schedules that this site has set for that directory alone. If the directory is a replica (role is not master), they
// also include each schedule that makes backups and is set for a tree of directories that contains the replica.
func (t *Trees) BackupOnly(directory events.DirectoryName, role events.Role) map[string]events.TreeScheduleSet {
	found := map[string]events.TreeScheduleSet{}
	if role != events.Master {
		maps.Copy(found, t.For(directory))
		maps.DeleteFunc(found, func(_ string, s events.TreeScheduleSet) bool { return s.Settings.Backup.Repo == "" })
	}
	maps.Copy(found, t.ByRoot[Root{DirectoryName: directory, OfDirectory: true}])
	return found
}
