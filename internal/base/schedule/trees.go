package schedule

import (
	"cmp"
	"maps"
	"path"
	"slices"

	"tidemark/events"
)

// Trees is the fold of the schedules of a site's trees, by the tree's root and the schedule's name. The zero value is
// ready for use.
type Trees struct {
	ByRoot map[events.DirectoryName]map[string]events.TreeScheduleSet
}

// Evolve applies a fact of the stream DIRECTORIES. For a snapshot of the stream, fold its facts into a new value.
func (t *Trees) Evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.TreeScheduleSet:
		root := events.DirectoryName{Pool: f.Pool, Path: f.Path}
		if t.ByRoot == nil {
			t.ByRoot = map[events.DirectoryName]map[string]events.TreeScheduleSet{}
		}
		if t.ByRoot[root] == nil {
			t.ByRoot[root] = map[string]events.TreeScheduleSet{}
		}
		t.ByRoot[root][f.Name] = *f
	case *events.TreeScheduleRemoved:
		root := events.DirectoryName{Pool: f.Pool, Path: f.Path}
		if delete(t.ByRoot[root], f.Name); len(t.ByRoot[root]) == 0 {
			delete(t.ByRoot, root)
		}
		if len(t.ByRoot) == 0 {
			t.ByRoot = nil
		}
	}
}

// At returns the schedules of the tree with this root, by name. The caller must not modify them.
func (t *Trees) At(root events.DirectoryName) map[string]events.TreeScheduleSet {
	return t.ByRoot[root]
}

// All returns the schedules of all trees, sorted by tree and name.
func (t *Trees) All() (all []events.TreeScheduleSet) {
	for _, ofRoot := range t.ByRoot {
		all = slices.AppendSeq(all, maps.Values(ofRoot))
	}
	slices.SortFunc(all, func(a, b events.TreeScheduleSet) int {
		return cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// For returns the schedules that apply to a directory, by name, or nil if there is none. Of several with one name, that
// of the nearest tree applies.
func (t *Trees) For(directory events.DirectoryName) (found map[string]events.TreeScheduleSet) {
	for root := directory; ; root.Path = path.Dir(root.Path) {
		if outer := maps.Clone(t.ByRoot[root]); outer != nil {
			maps.Copy(outer, found)
			found = outer
		}
		if len(root.Path) <= 1 {
			return found
		}
	}
}
