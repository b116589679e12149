package ops

import (
	"maps"
	"slices"
	"sync"

	"tidemark/events"
)

// SessionKey identifies what a session has open, and for which client.
type SessionKey struct {
	Image    events.ImageID
	Snapshot events.SnapshotID // 0: the image itself
	ReadOnly bool
	Client   string // its address; empty for a command
}

// Writes reports whether the session may write to an image.
func (k SessionKey) Writes(image events.ImageID) bool { return k.Image == image && !k.ReadOnly }

// Sessions counts the open sessions of a directory. Like a client's handle, it may outlast an opening.
type Sessions struct {
	mu   sync.Mutex
	open map[SessionKey]int
}

func NewSessions() *Sessions { return &Sessions{open: map[SessionKey]int{}} }

// Add registers a session. The returned function unregisters it, and may be called more than once.
func (s *Sessions) Add(key SessionKey) func() {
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

// Count returns the number of sessions whose key matches.
func (s *Sessions) Count(of func(SessionKey) bool) int {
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

// Keys returns the keys of the open sessions, in no particular order.
func (s *Sessions) Keys() []SessionKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.open))
}
