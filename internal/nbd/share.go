package nbd

import (
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

const (
	// arrivingPart is the part of the budget that a directory may use for WRITEs whose data has not arrived. If the spool
	// fails, such WRITEs cannot yield their memory. So the limit must already apply when they get it.
	arrivingPart = 8
	// spooledPayloads is how many of the largest WRITEs a directory may have in the spool.
	spooledPayloads = 32
)

// share is what the sessions of one directory may use while they wait for the data of WRITEs.
type share struct {
	arriving   *semaphore.Weighted // bytes of the budget
	spooled    atomic.Int64        // bytes in the spool
	spooledMax int64
	sessions   int // guarded by [shares].mu
}

// shares has the share of each directory that has sessions.
type shares struct {
	mu          sync.Mutex
	byDirectory map[string]*share
}

// join returns a directory's share for a session, which calls leave when it ends.
func (s *shares) join(directory string, l Limits) (_ *share, leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	joined := s.byDirectory[directory]
	if joined == nil {
		joined = &share{
			arriving:   semaphore.NewWeighted(int64(max(l.BytesTotal/arrivingPart, memoryFor(l.PayloadMax)))),
			spooledMax: spooledPayloads * int64(l.PayloadMax),
		}
		s.byDirectory[directory] = joined
	}
	joined.sessions++
	return joined, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		joined.sessions--
		if joined.sessions == 0 {
			delete(s.byDirectory, directory)
		}
	}
}
