package policy

import (
	"maps"
	"path"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Trees are what is followed whole. All of it is folded from DIRECTORIES, except Ended.
type Trees struct {
	// Marks say of a path whether what lies there and below is followed. The nearest one above a directory
	// counts.
	Marks map[events.DirectoryName]Tree
	// Left are the directories that were removed here though they lie in a followed tree: they stay out until
	// somebody asks for them, or for the tree.
	Left map[events.DirectoryName]bool
	// Here are the directories of this site: the fact of a removal does not name its directory.
	Here map[events.DirectoryID]Origin
	// Ended is when a pool of each name was removed last. What was said before was said of that one.
	Ended map[string]events.Instant
}

// Tree is what was said last of a path.
type Tree struct {
	Followed bool
	Peer     string // UUID of the site whose directories are meant; empty: any peer's
	At       events.Instant
}

// Origin is how a directory came to be here.
type Origin struct {
	Name    events.DirectoryName
	Created bool // here; else it was a replica first
}

func (t *Trees) evolve(fact events.Fact) {
	if t.Marks == nil {
		t.Marks, t.Left = map[events.DirectoryName]Tree{}, map[events.DirectoryName]bool{}
		t.Here, t.Ended = map[events.DirectoryID]Origin{}, map[string]events.Instant{}
	}
	switch f := fact.(type) {
	case *events.PoolRemoved:
		t.Ended[f.Pool] = max(t.Ended[f.Pool], f.At)
	case *events.TreeTracked:
		t.tracked(events.DirectoryName{Pool: f.Pool, Path: f.Path}, Tree{true, f.Peer, f.At})
	case *events.TreeDropped:
		t.dropped(events.DirectoryName{Pool: f.Pool, Path: f.Path}, f.At)
	case *events.DirectoryCreated:
		t.came(f.Directory, Origin{events.DirectoryName{Pool: f.Pool, Path: f.Path}, true})
	case *events.DirectoryTracked:
		t.came(f.Directory, Origin{events.DirectoryName{Pool: f.Pool, Path: f.Path}, false})
	case *events.DirectoryRemoved:
		if d, known := t.Here[f.Directory]; known {
			if _, tree := t.nearest(d.Name, 0); tree.Followed {
				t.Left[d.Name] = true
			}
		}
	case *events.RemovalRefused:
		delete(t.Left, t.Here[f.Directory].Name)
	case *events.DirectoryForgotten:
		delete(t.Here, f.Directory)
	}
}

func (t *Trees) came(id events.DirectoryID, o Origin) {
	t.Here[id] = o
	delete(t.Left, o.Name)
}

// tracked follows a tree. What was left out of it is followed again; a tree within it that follows one site
// goes on to.
func (t *Trees) tracked(at events.DirectoryName, tree Tree) {
	maps.DeleteFunc(t.Marks, func(n events.DirectoryName, below Tree) bool { return !below.Followed && within(n, at) })
	maps.DeleteFunc(t.Left, func(n events.DirectoryName, _ bool) bool { return within(n, at) })
	t.Marks[at] = tree
}

// dropped ends the following of a tree, and of all within it. Within one that is followed it is left out.
func (t *Trees) dropped(at events.DirectoryName, when events.Instant) {
	maps.DeleteFunc(t.Marks, func(n events.DirectoryName, _ Tree) bool { return within(n, at) })
	maps.DeleteFunc(t.Left, func(n events.DirectoryName, _ bool) bool { return within(n, at) })
	if _, around := t.nearest(at, 0); around.Followed {
		t.Marks[at] = Tree{At: when}
	}
}

// of returns the tree that a directory lies in, and where that begins; one that is not followed: in none.
func (t *Trees) of(name events.DirectoryName) (at events.DirectoryName, tree Tree) {
	return t.nearest(name, t.Ended[name.Pool])
}

// nearest returns the nearest mark that was made after a moment.
func (t *Trees) nearest(name events.DirectoryName, after events.Instant) (at events.DirectoryName, tree Tree) {
	for at = name; ; at.Path = path.Dir(at.Path) {
		if tree, marked := t.Marks[at]; marked && tree.since(after) {
			return at, tree
		}
		if len(at.Path) <= 1 {
			return at, Tree{}
		}
	}
}

// stamp returns the time for a fact about a pool's trees: behind the end of a former pool of the name, whatever the
// clock says.
func (t *Trees) stamp(pool string, now events.Instant) events.Instant {
	return max(now, t.Ended[pool]+1)
}

// end returns the time for the fact that a pool is removed: not before anything that was said of its trees.
func (t *Trees) end(pool string, now events.Instant) events.Instant {
	last := t.stamp(pool, now)
	for at, tree := range t.Marks {
		if at.Pool == pool {
			last = max(last, tree.At)
		}
	}
	return last
}

// since reports whether it was said after a moment; zero is before everything.
func (t Tree) since(moment events.Instant) bool { return moment == 0 || t.At > moment }

// followed returns where the trees of a pool begin that are followed, by path; an empty name is all pools.
func (t *Trees) followed(pool string) []events.DirectoryName {
	var all []events.DirectoryName
	for at, tree := range t.Marks {
		if tree.Followed && tree.since(t.Ended[at.Pool]) && (pool == "" || at.Pool == pool) {
			all = append(all, at)
		}
	}
	slices.SortFunc(all, func(a, b events.DirectoryName) int { return strings.Compare(a.String(), b.String()) })
	return all
}

// within reports whether a directory is the one at a path, or lies below it.
func within(name, at events.DirectoryName) bool {
	return name.Pool == at.Pool && (name.Path == at.Path || strings.HasPrefix(name.Path, strings.TrimSuffix(at.Path, "/")+"/"))
}

// wantedTrees returns the trees that something can be followed in.
func (s *State) wantedTrees() map[events.DirectoryName]Tree {
	wanted := map[events.DirectoryName]Tree{}
	for _, at := range s.Trees.followed("") {
		if p := s.Pools[at.Pool]; p != nil && p.follows(at.Pool) == nil {
			wanted[at] = s.Trees.Marks[at]
		}
	}
	return wanted
}

// tree describes a path.
func (s *State) tree(at events.DirectoryName) api.Tree {
	_, mark := s.Trees.of(at)
	out := api.Tree{Tree: api.TreeName(at), Followed: mark.Followed}
	if p := s.Pools[at.Pool]; p != nil && mark.Peer != "" {
		out.From = p.nameOf(mark.Peer)
	}
	for _, d := range s.Directories {
		if d.Intent.Role == events.Slave && !d.Removing && within(d.Name, at) {
			out.Copies++
		}
	}
	return out
}
