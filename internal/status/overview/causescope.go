package overview

import (
	"maps"
	"slices"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// treeSuffix makes a tree of the name of a pool or a directory.
const treeSuffix = "/..."

// ancestors returns the roots of the trees that contain a directory, from its pool down to itself.
func ancestors(directory string) (all []string) {
	for i, r := range directory {
		if r == '/' {
			all = append(all, directory[:i])
		}
	}
	return append(all, directory)
}

// enclosing returns one scope for each pool that the directories are in. A scope is a command's argument that names one
// directory, or a tree as in "vms/web/...". Each scope is the smallest that contains the given directories of its pool,
// and may contain other directories too.
func enclosing(directories []string) []string {
	return scopesBy(directories, func(name string) string { return ancestors(name)[0] })
}

// scopesBy groups directories by key, and returns a command's argument for each group: the directory itself if it is
// alone, and else the smallest tree that contains the group, as in "vms/web/...". Directories of different pools must
// have different keys.
func scopesBy(directories []string, key func(string) string) (scopes []string) {
	sets := map[string][]string{}
	for _, name := range directories {
		k := key(name)
		sets[k] = append(sets[k], name)
	}
	for _, k := range slices.Sorted(maps.Keys(sets)) {
		names := sets[k]
		if len(names) == 1 {
			scopes = append(scopes, hints.Directory(names[0]))
			continue
		}
		missesOne := func(root string) bool {
			return slices.ContainsFunc(names, func(name string) bool { return !strings.HasPrefix(name+"/", root+"/") })
		}
		common := slices.DeleteFunc(ancestors(names[0]), missesOne)
		scopes = append(scopes, common[len(common)-1]+treeSuffix)
	}
	return scopes
}

// Scopes returns the fewest directory names and trees, such as "vms/web/...", that together contain all of directories
// and none of others.
func Scopes(directories, others []string) []string { return scopesWithout(directories, others, nil) }

// scopesWithout returns the fewest directory names and trees, such as "vms/web/...", that together contain all of
// directories and none of others. incomplete marks the pools whose directories are not all known. In such a pool it
// names each directory singly, because a tree might contain an unknown directory.
func scopesWithout(directories, others []string, incomplete map[string]bool) []string {
	mixed := map[string]bool{} // the roots of the trees that contain one of the others
	for _, name := range others {
		maps.Copy(mixed, setOf(ancestors(name)))
	}

	// Directories share a scope if they are in the same largest tree that is not mixed.
	return scopesBy(directories, func(name string) string {
		roots := ancestors(name)
		pool := roots[0]
		i := slices.IndexFunc(roots, func(root string) bool { return !mixed[root] })
		if i >= 0 && !incomplete[pool] {
			return roots[i]
		}
		return name
	})
}

// exactly returns the fewest scopes with which a command affects the given directories and no others. A scope is a
// directory's name, or a tree such as "vms/web/...". spares reports whether the command would leave a directory
// unchanged anyway, so that a tree may contain it.
func (m Map) exactly(directories []string, spares func(api.Directory) bool) []string {
	wanted := setOf(directories)
	known := map[string]int{}       // by pool: how many of its directories are known by name
	incomplete := map[string]bool{} // the pools that may have further ones
	for _, name := range directories {
		pool := ancestors(name)[0]
		known[pool]++
		incomplete[pool] = true
	}
	var others []string
	for _, d := range m.Directories {
		if wanted[d.Name] {
			continue
		}
		known[d.Pool]++
		if !spares(d) {
			others = append(others, d.Name)
		}
	}
	for _, p := range m.Pools {
		incomplete[p.Pool] = known[p.Pool] != p.Directories
	}
	return scopesWithout(directories, others, incomplete)
}

func sparesNone(api.Directory) bool { return false }
