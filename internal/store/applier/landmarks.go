package applier

import (
	"slices"
	"sync"

	"tidemark/events"
)

// A landmark is recorded for every landmarkBytes of entries, and landmarksMax of them are retained.
const (
	landmarkBytes = 512 << 10
	landmarksMax  = 8 << 10
)

// landmarks is a sparse index of recently applied messages. The server reads a whole block for each message that a
// search probes, and the trim after each checkpoint would probe some twenty. Landmarks only narrow the search: the
// log's own messages decide where to trim.
type landmarks struct {
	mu  sync.Mutex
	all []landmark // in the log's order; guarded by mu
}

type landmark struct {
	seq  uint64
	ends events.Mark
}

// record must be called with messages in log order.
func (l *landmarks) note(seq uint64, ends events.Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.all); n > 0 && ends.Bytes < l.all[n-1].ends.Bytes+landmarkBytes {
		return
	}
	l.all = append(l.all[max(0, len(l.all)+1-landmarksMax):], landmark{seq, ends})
}

// narrow returns a subrange of the sequences [first, end) in which a search has the same result. It drops the landmarks
// before first.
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
