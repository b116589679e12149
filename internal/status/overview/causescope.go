package overview

import (
	"maps"
	"slices"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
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

// enclosing returns, for each pool, the smallest scope that contains some directories.
func enclosing(directories []string) []string {
	return scopesBy(directories, func(name string) string { return ancestors(name)[0] })
}

// scopesBy returns the smallest scope for each set of directories that have the same key. No set may span pools.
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
		roots := slices.DeleteFunc(ancestors(names[0]), func(root string) bool {
			return slices.ContainsFunc(names, func(name string) bool { return !strings.HasPrefix(name+"/", root+"/") })
		})
		scopes = append(scopes, roots[len(roots)-1]+treeSuffix)
	}
	return scopes
}

// exactly returns the fewest scopes that contain some directories, and no others except those that a command spares.
func (g *grouping) exactly(directories []string, spares func(api.Directory) bool) []string {
	wanted, mixed, known := setOf(directories), map[string]bool{}, map[string]int{}
	for _, name := range directories {
		known[ancestors(name)[0]]++
	}
	for _, d := range g.Map.Directories {
		if wanted[d.Name] {
			continue
		}
		if known[d.Pool]++; !spares(d) {
			maps.Copy(mixed, setOf(ancestors(d.Name)))
		}
	}
	complete := map[string]bool{}
	for _, p := range g.Map.Pools {
		complete[p.Pool] = known[p.Pool] == p.Directories
	}
	return scopesBy(directories, func(name string) string {
		roots := ancestors(name)
		if i := slices.IndexFunc(roots, func(root string) bool { return !mixed[root] }); i >= 0 && complete[roots[0]] {
			return roots[i]
		}
		return name
	})
}
