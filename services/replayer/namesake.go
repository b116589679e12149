package replayer

import (
	"context"
	"fmt"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// A directory's name does not say which one it is: each site may have one of its own. What binds a
// copy is its history. One that holds data is compared with each source (lineage.go); what follows is
// for one that is to be filled, from whose place an operator may have everything given up.

// binding says which directory a copy is to be filled from.
type binding struct {
	filling bool   // false: the copy holds data
	empty   bool   // there is no complete copy that could be promoted
	history string // empty: of any, as long as all sites that answer have the same one
}

// excludes reports whether a history is that of another directory than the copy is bound to.
func (b binding) excludes(history string) bool {
	return b.history != "" && history != "" && history != b.history
}

// bound returns what binds a copy to be filled; that which it replaces, if there is one, is old.
func (f *finder) bound(old *store.Store) binding {
	b := binding{filling: true, empty: old == nil || unsynced(old), history: f.dir.asked.history}
	if b.history == "" && old != nil {
		b.history = old.Identity().History
	}
	return b
}

// binds returns what binds a copy that is open.
func (f *finder) binds(own *ownCopy) binding {
	if !own.unsynced() {
		return binding{}
	}
	return f.bound(own.Replica)
}

// namesake is a directory of the name that is followed, at another site.
type namesake struct{ site, history string }

// isOurs reports whether a source has the directory that the copy here is of, as far as is known.
func (f *finder) isOurs(ctx context.Context, src *remote) bool {
	own := f.standing.copy()
	if own == nil {
		return true
	}
	theirs, ours := src.identify(ctx, f.dir.Log), own.Replica.Identity().History
	return theirs == "" || ours == "" || theirs == ours
}

// another says that a site has another directory of the name, and what follows that one.
func (f *finder) another(site string) error {
	return fmt.Errorf("%w; `%s` follows the one at site %s instead, and keeps what is here",
		errOtherLife, f.dir.here().Says("mirror", "resync", "--from", site, f.dir.Name.String()), site)
}

// only returns the source that was chosen, but an error if sites have different directories of the
// name, and nothing says which of them is meant.
func (f *finder) only(chosen *remote, b binding, heard []namesake) (*remote, error) {
	heard = slices.DeleteFunc(heard, func(n namesake) bool { return n.history == "" })
	i := slices.IndexFunc(heard, func(n namesake) bool { return n.history != heard[0].history })
	if b.history != "" || i < 0 {
		return chosen, nil
	}
	chosen.close()
	return nil, fault.New(fault.Busy, "sites %s and %s have different directories of this name; `%s` follows the one at site %s",
		heard[0].site, heard[i].site, f.dir.here().Says("mirror", "resync", "--from", heard[0].site, f.dir.Name.String()), heard[0].site)
}
