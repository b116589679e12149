package state

import (
	"maps"
	"path"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Trees records which paths are followed as a whole. Ended is folded from POOLS, and the rest from DIRECTORIES.
type Trees struct {
	// Marks record whether a path and everything below it is followed. The nearest mark above a directory applies. They
	// are unrelated to the marks of a journal.
	Marks map[events.DirectoryName]Tree
	// Excluded are the replicas in a followed tree that were removed here. They stay out until an operator adds them,
	// or the tree, again.
	Excluded map[events.DirectoryName]bool
	// Local are the directories of this site. They are needed because a removal fact does not carry the path.
	Local map[events.DirectoryID]Origin
	// Ended is when a pool of each name was last removed. Earlier marks belong to the removed pool.
	Ended map[string]events.Instant
}

// Tree is the latest mark on a path.
type Tree struct {
	Followed bool
	Peer     string // UUID of the site to follow; empty means any peer
	At       events.Instant
}

// Origin records how a directory came to this site.
type Origin struct {
	Name    events.DirectoryName
	Created bool // created here, not added as a replica
}

func newTrees() Trees {
	return Trees{
		Marks: map[events.DirectoryName]Tree{}, Excluded: map[events.DirectoryName]bool{},
		Local: map[events.DirectoryID]Origin{}, Ended: map[string]events.Instant{},
	}
}

// evolve applies a fact to the record of which trees of paths the site mirrors as a whole, and which directories are
// excluded from them. It ignores unrelated facts.
func (t *Trees) evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.PoolRemoved:
		t.Ended[f.Pool] = max(t.Ended[f.Pool], f.At)
	case *events.TreeTracked:
		t.track(events.DirectoryName{Pool: f.Pool, Path: f.Path}, Tree{Followed: true, Peer: f.Peer, At: f.At})
	case *events.TreeDropped:
		t.drop(events.DirectoryName{Pool: f.Pool, Path: f.Path}, f.At)
	case *events.DirectoryCreated:
		t.addLocal(f.Directory, Origin{Name: events.DirectoryName{Pool: f.Pool, Path: f.Path}, Created: true})
	case *events.DirectoryTracked:
		t.addLocal(f.Directory, Origin{Name: events.DirectoryName{Pool: f.Pool, Path: f.Path}})
	case *events.PathExcluded:
		t.Excluded[events.DirectoryName{Pool: f.Pool, Path: f.Path}] = true
	case *events.RemovalRefused:
		delete(t.Excluded, t.Local[f.Directory].Name)
	case *events.DirectoryForgotten:
		delete(t.Local, f.Directory)
	}
}

func (t *Trees) addLocal(id events.DirectoryID, o Origin) {
	t.Local[id] = o
	delete(t.Excluded, o.Name)
}

// track records that the site mirrors everything at and below a path, and clears all exclusions there. A subtree that
// is already followed keeps its own setting, such as the specific site that it follows.
func (t *Trees) track(at events.DirectoryName, tree Tree) {
	maps.DeleteFunc(t.Marks, func(n events.DirectoryName, below Tree) bool { return !below.Followed && Within(n, at) })
	maps.DeleteFunc(t.Excluded, func(n events.DirectoryName, _ bool) bool { return Within(n, at) })
	t.Marks[at] = tree
}

// drop records that the site no longer mirrors everything at and below a path, and clears all settings of subtrees
// there. If an enclosing path is still followed, the path is recorded as an exception to it.
func (t *Trees) drop(at events.DirectoryName, when events.Instant) {
	maps.DeleteFunc(t.Marks, func(n events.DirectoryName, _ Tree) bool { return Within(n, at) })
	maps.DeleteFunc(t.Excluded, func(n events.DirectoryName, _ bool) bool { return Within(n, at) })
	if _, around := t.nearest(at, 0); around.Followed {
		t.Marks[at] = Tree{At: when}
	}
}

// Containing returns the root and the mark of the tree that contains a directory. The mark is not Followed if there is
// no such tree.
func (t *Trees) Containing(name events.DirectoryName) (at events.DirectoryName, tree Tree) {
	return t.nearest(name, t.Ended[name.Pool])
}

// nearest returns the closest path at or above name that was set to be followed or not followed, and that setting. If
// the time after is not zero, only later settings count. If there is no such path, tree is the zero value.
func (t *Trees) nearest(name events.DirectoryName, after events.Instant) (at events.DirectoryName, tree Tree) {
	for at = name; ; at.Path = path.Dir(at.Path) {
		if tree, marked := t.Marks[at]; marked && tree.markedAfter(after) {
			return at, tree
		}
		if len(at.Path) <= 1 {
			return at, Tree{}
		}
	}
}

// Stamp returns the timestamp for a fact that starts or stops following a tree of paths in a pool. The timestamp is
// after the removal of any former pool of that name, even if the clock was set back. Otherwise the fact would be taken
// for one of the former pool, and be ignored.
func (t *Trees) Stamp(pool string, now events.Instant) events.Instant {
	return max(now, t.Ended[pool]+1)
}

// RemovalStamp returns the timestamp for the fact that removes a pool. The removal cancels only those settings of the
// pool's followed trees that are not dated after it. So the timestamp is at least as late as all of those settings,
// even if the clock was set back.
func (t *Trees) RemovalStamp(pool string, now events.Instant) events.Instant {
	last := t.Stamp(pool, now)
	for at, tree := range t.Marks {
		if at.Pool == pool {
			last = max(last, tree.At)
		}
	}
	return last
}

// markedAfter reports whether the mark was made after a time. Zero is before every mark.
func (t Tree) markedAfter(when events.Instant) bool { return when == 0 || t.At > when }

// FollowedRoots returns the sorted roots of the followed trees of a pool, or of all pools if pool is empty.
func (t *Trees) FollowedRoots(pool string) []events.DirectoryName {
	var all []events.DirectoryName
	for at, tree := range t.Marks {
		inPool := pool == "" || at.Pool == pool
		if inPool && tree.Followed && tree.markedAfter(t.Ended[at.Pool]) {
			all = append(all, at)
		}
	}
	slices.SortFunc(all, func(a, b events.DirectoryName) int { return strings.Compare(a.String(), b.String()) })
	return all
}

// Within reports whether a directory is at or below a path.
func Within(name, at events.DirectoryName) bool {
	return name.Pool == at.Pool && (name.Path == at.Path || strings.HasPrefix(name.Path, strings.TrimSuffix(at.Path, "/")+"/"))
}

// WantedTrees returns the followed trees whose pool can currently follow a peer.
func (s *State) WantedTrees() map[events.DirectoryName]Tree {
	wanted := map[events.DirectoryName]Tree{}
	for _, at := range s.Trees.FollowedRoots("") {
		if p := s.Pools[at.Pool]; p != nil && p.CheckCanFollow(at.Pool) == nil {
			wanted[at] = s.Trees.Marks[at]
		}
	}
	return wanted
}

// DescribeTree reports whether the site mirrors everything at and below a path, from which peer, and how many replicas
// it has there.
func (s *State) DescribeTree(at events.DirectoryName) api.Tree {
	_, mark := s.Trees.Containing(at)
	out := api.Tree{Tree: api.TreeName(at), Followed: mark.Followed}
	if p := s.Pools[at.Pool]; p != nil && mark.Peer != "" {
		out.From = p.nameOf(mark.Peer)
	}
	for _, d := range s.Directories {
		follows := d.Intent.Role == events.Slave && !d.Removing && !d.IsKept() && !d.HasEnded()
		if follows && Within(d.Name, at) {
			out.Copies++
		}
	}
	return out
}
