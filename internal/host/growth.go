package host

import (
	"sync"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// journalGrowth counts the bytes that a service's journals have taken. It compares the marks of successive reports, so
// it costs a write nothing.
type journalGrowth struct {
	mu    sync.Mutex
	marks map[events.DirectoryID]events.Mark
	total uint64
}

// observe takes the current statuses of the service's directories, and returns the total number of bytes by which their
// journals have grown since the first call. It does not count the history that a directory already has when it arrives
// at this node, or the history that a sync skips by copying objects.
func (g *journalGrowth) observe(all []api.ReportedStatus) uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	marks := make(map[events.DirectoryID]events.Mark, len(all))
	for i := range all {
		s := &all[i]
		mark := s.Position
		syncing := s.Role != events.Master && s.State != overview.Replaying && s.Outage == nil && !s.Paused
		if mark.Bytes == 0 || syncing {
			continue
		}
		last, known := g.marks[s.ID]
		switch {
		case !known: // counting begins at this mark
		case mark.Bytes >= last.Bytes:
			g.total += mark.Bytes - last.Bytes
		case mark.Position.Tag() == last.Position.Tag(): // the statuses are older than those of an earlier call
			mark = last
		}
		marks[s.ID] = mark
	}
	g.marks = marks
	return g.total
}
