package applier

import (
	"slices"
	"sync"

	"tidemark/events"
)

// A landmark is noted for every landmarkBytes of entries, and landmarksMax of them are kept.
const (
	landmarkBytes = 512 << 10
	landmarksMax  = 8 << 10
)

// landmarks remember where some of the messages end that were applied lately. For each message that a search
// looks at the server reads a whole block, and a trim after each checkpoint would look at some twenty. They only
// say where to look: what is cut is decided by the log's own messages.
type landmarks struct {
	mu  sync.Mutex
	all []landmark // in the log's order; guarded by mu
}

type landmark struct {
	seq  uint64
	ends events.Mark
}

// note is told of messages in the log's order.
func (l *landmarks) note(seq uint64, ends events.Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.all); n > 0 && ends.Bytes < l.all[n-1].ends.Bytes+landmarkBytes {
		return
	}
	l.all = append(l.all[max(0, len(l.all)+1-landmarksMax):], landmark{seq, ends})
}

// narrow returns a part of the sequences [first, end) in which a search finds the same as in all of them.
// What lies before first is forgotten.
func (l *landmarks) narrow(first, end uint64, before func(seq uint64, ends events.Mark) bool) (uint64, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = slices.DeleteFunc(l.all, func(m landmark) bool { return m.seq < first })
	for _, m := range l.all {
		if m.seq >= end || !before(m.seq, m.ends) {
			return first, min(m.seq, end)
		}
		first = m.seq
	}
	return first, end
}
