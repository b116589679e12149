package streamrepair

import (
	"cmp"
	"slices"

	"tidemark/events"
)

// findSecondCopies marks the directories that may be copies of another one of this site: by their last tag they
// look as primary as that. Where nothing tells which of two is the original, neither is taken for it.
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
	byPath := map[string][]*witness{}
	for _, w := range s.known() {
		if !copies[w.name.Pool] {
			byPath[w.name.Path] = append(byPath[w.name.Path], w)
		}
	}
	directories := s.directories()
	for _, w := range s.known() {
		original := w.owned || directories[w.id] != nil && directories[w.id].role == events.Master
		w.second = !original && (copies[w.name.Pool] || slices.ContainsFunc(byPath[w.name.Path], w.twin))
	}
}

// twin reports whether a directory of the same path in another pool has the same history.
func (w *witness) twin(other *witness) bool {
	sameTag := w.tag != nil && other.tag != nil && w.tag.Mark.Same(other.tag.Mark)
	return w.name.Pool != other.name.Pool && (sameTag || w.history != "" && w.history == cmp.Or(other.history, string(other.id)))
}
