package harness

import (
	"slices"
	"sync"
	"testing"
)

// AcknowledgedLogs has a [*AcknowledgedLog] for each test that keeps one.
var AcknowledgedLogs sync.Map

// AcknowledgedLog has the writes that a test's sites have acknowledged, and that were not overwritten there.
type AcknowledgedLog struct {
	mu     sync.Mutex
	Writes []AcknowledgedWrite
}

type AcknowledgedWrite struct {
	Site, Image string
	Offset      uint64
	Data        []byte
}

// NoteWrite adds a write to the test's log, if it keeps one.
func (s *Site) NoteWrite(image string, offset uint64, data []byte) {
	l := AcknowledgedLogOf(s.T)
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Writes = slices.DeleteFunc(l.Writes, func(w AcknowledgedWrite) bool {
		return w.Site == s.Name && w.Image == image && w.Offset < offset+uint64(len(data)) && offset < w.Offset+uint64(len(w.Data))
	})
	l.Writes = append(l.Writes, AcknowledgedWrite{s.Name, image, offset, data})
}

func AcknowledgedLogOf(t testing.TB) *AcknowledgedLog {
	kept, _ := AcknowledgedLogs.Load(t)
	l, _ := kept.(*AcknowledgedLog)
	return l
}
