package e2e_test

import (
	"slices"
	"sync"
	"testing"
)

// acknowledgedLogs has a [*acknowledgedLog] for each test that keeps one.
var acknowledgedLogs sync.Map

// acknowledgedLog has the writes that a test's sites have acknowledged, and that were not overwritten there.
type acknowledgedLog struct {
	mu     sync.Mutex
	writes []acknowledgedWrite
}

type acknowledgedWrite struct {
	site, image string
	offset      uint64
	data        []byte
}

// noteWrite adds a write to the test's log, if it keeps one.
func (s *site) noteWrite(image string, offset uint64, data []byte) {
	l := acknowledgedLogOf(s.t)
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes = slices.DeleteFunc(l.writes, func(w acknowledgedWrite) bool {
		return w.site == s.name && w.image == image && w.offset < offset+uint64(len(data)) && offset < w.offset+uint64(len(w.data))
	})
	l.writes = append(l.writes, acknowledgedWrite{s.name, image, offset, data})
}

func acknowledgedLogOf(t testing.TB) *acknowledgedLog {
	kept, _ := acknowledgedLogs.Load(t)
	l, _ := kept.(*acknowledgedLog)
	return l
}
