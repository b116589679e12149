package streamrepair

import (
	"cmp"
	"slices"

	"tidemark/events"
)

// findSecondCopies marks the directories that may be copies of another directory of this site. By their last tag they
// look just as primary as the original. If nothing shows which of two is the original, neither is treated as it.
func (s *survey) findSecondCopies() {
	copies := map[string]bool{} // pools
	s.streams[events.StreamPools].facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.PeerAdded:
			copies[f.Pool] = f.FollowsOwnSite()
		case *events.PoolRemoved:
			delete(copies, f.Pool)
		}
	})
	byPath := map[string][]*evidence{}
	for _, w := range s.known() {
		if !copies[w.name.Pool] {
			byPath[w.name.Path] = append(byPath[w.name.Path], w)
		}
	}
	directories := s.directories()
	for _, w := range s.known() {
		original := w.owned || directories[w.id] != nil && directories[w.id].role == events.Master
		w.second = !original && (copies[w.name.Pool] || slices.ContainsFunc(byPath[w.name.Path], w.isTwin))
	}
}

// isTwin reports whether other, a directory of the same path, is in another pool and has the same history.
func (w *evidence) isTwin(other *evidence) bool {
	sameTag := w.tag != nil && other.tag != nil && w.tag.Mark.Same(other.tag.Mark)
	return w.name.Pool != other.name.Pool && (sameTag || w.history != "" && w.history == cmp.Or(other.history, string(other.id)))
}
