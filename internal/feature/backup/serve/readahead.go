package serve

import (
	"slices"
	"sync"
)

// streamsMax is how many sequential readers of one session are told apart.
const streamsMax = 16

// readAhead predicts the chunks that a session will read. Each step of a stream to its next chunk doubles the window, and
// scattered reads get none.
type readAhead struct {
	most uint64 // chunks in a window

	mu      sync.Mutex
	streams []stream // the last used last
}

// stream has the index of the chunk that was read last, and the end of those that were requested.
type stream struct{ last, window, end uint64 }

// next records a read of the chunks with the indexes first to last. It returns the chunks to fetch in advance, from the
// index from up to but excluding to. That range is empty unless the read moves a sequential reader (a stream) on to a
// new chunk. Each such step doubles the stream's read-ahead, up to r.most.
func (r *readAhead) next(first, last uint64) (from, to uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := stream{last: last}
	// A read continues a stream if it is next to the stream's last chunk. Requests overtake each other, so it may be a chunk late.
	continues := func(s stream) bool { return first <= s.last+1 && last+1 >= s.last }
	if i := slices.IndexFunc(r.streams, continues); i >= 0 {
		s = r.streams[i]
		r.streams = slices.Delete(r.streams, i, i+1)
	} else if len(r.streams) == streamsMax {
		r.streams = slices.Delete(r.streams, 0, 1)
	}
	if last > s.last {
		s.last = last
		s.window = min(max(2*s.window, 2), r.most)
		from = max(s.end, last+1)
		to = last + 1 + s.window
		s.end = to
	}
	r.streams = append(r.streams, s)
	return from, to
}
