package mirror

import (
	"context"
	"fmt"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// A name does not identify a directory, because each site may have created its own. The history ID does. A copy that
// has data is compared with each source (see compare). The following code is for a copy that is to be filled, where an
// operator may be discarding everything that was there before.

// Binding identifies the directory from which a copy is to be filled.
type Binding struct {
	filling bool   // false if the copy has data
	empty   bool   // there is no complete copy that could be promoted
	history string // empty means any, provided that all sites that reply have the same
}

// excludes reports whether history belongs to a different directory than the one bound.
func (b Binding) excludes(history string) bool {
	return b.history != "" && history != "" && history != b.history
}

// fillBinding returns the binding of a copy that is to be filled. old is the copy that it replaces, or nil.
func (s *Selector) fillBinding(old *store.Store) Binding {
	b := Binding{filling: true, empty: old == nil || follow.Unsynced(old), history: s.Dir.Resync.History}
	if b.history == "" && old != nil {
		b.history = old.Identity().History
	}
	return b
}

// bindingOf returns the binding of an open copy.
func (s *Selector) bindingOf(own *follow.Copy) Binding {
	if !own.Unsynced() {
		return Binding{}
	}
	return s.fillBinding(own.Replica)
}

// siteHistory is the history ID of the directory with the followed name at another site.
type siteHistory struct{ site, history string }

// sameDirectory reports whether src has the same directory as this copy, or either ID is unknown.
func (s *Selector) sameDirectory(ctx context.Context, src *Remote) bool {
	own := s.Status.Copy()
	if own == nil {
		return true
	}
	theirs, ours := src.fetchHistoryID(ctx, s.Dir.Log), own.Replica.Identity().History
	return theirs == "" || ours == "" || theirs == ours
}

// otherDirectoryError reports that site has a different directory of this name, with the command to follow that one.
func (s *Selector) otherDirectoryError(site string) error {
	return fmt.Errorf("%w; `%s` follows the one at site %s instead, and keeps what is here",
		follow.ErrOtherDirectory, s.Dir.Here().Says("mirror", "resync", "--from", site, s.Dir.Name.String()), site)
}

// unambiguous returns chosen, or an error if the sites have different directories of this name and b does not select
// one.
func (s *Selector) unambiguous(chosen *Remote, b Binding, histories []siteHistory) (*Remote, error) {
	histories = slices.DeleteFunc(histories, func(n siteHistory) bool { return n.history == "" })
	i := slices.IndexFunc(histories, func(n siteHistory) bool { return n.history != histories[0].history })
	if b.history != "" || i < 0 {
		return chosen, nil
	}
	chosen.Close()
	return nil, fault.New(fault.Busy, "sites %s and %s have different directories of this name; `%s` follows the one at site %s",
		histories[0].site, histories[i].site, s.Dir.Here().Says("mirror", "resync", "--from", histories[0].site, s.Dir.Name.String()), histories[0].site)
}
