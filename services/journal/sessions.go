package journal

import (
	"maps"
	"slices"
	"sync"

	"tidemark/events"
)

// sessionKey tells apart what NBD clients have open.
type sessionKey struct {
	image    events.ImageID
	snapshot events.SnapshotID // 0: the image itself
	readOnly bool
	client   string // its address; empty for a command that uses the image
}

// writes reports whether it is of a client that may write to an image.
func (k sessionKey) writes(image events.ImageID) bool { return k.image == image && !k.readOnly }

// sessions counts what is open of a directory. It outlasts the directory's lives, as a client's handle may.
type sessions struct {
	mu   sync.Mutex
	open map[sessionKey]int
}

func newSessions() *sessions { return &sessions{open: map[sessionKey]int{}} }

// add counts a client in; the returned function counts it out.
func (s *sessions) add(key sessionKey) func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[key]++
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.open[key]--; s.open[key] == 0 {
			delete(s.open, key)
		}
	})
}

// count returns how many sessions are open on what is asked for.
func (s *sessions) count(of func(sessionKey) bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for key, open := range s.open {
		if of(key) {
			n += open
		}
	}
	return n
}

// keys returns what is open, in no order.
func (s *sessions) keys() []sessionKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.open))
}
