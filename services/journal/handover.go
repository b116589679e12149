package journal

import (
	"tidemark/internal/store/applier"
	"tidemark/services/journal/internal/writer"
)

// HandOver stops a directory that another master can open, in bounded time and without an error: all acknowledged
// changes are in the log, whatever happens to this copy. A copy that hangs in disk I/O is abandoned.
func (s *Service) handOver(d *directory) {
	timeout := s.deps.Timeouts.Release
	if d.health.diagnosis().cause != nil {
		timeout = s.deps.Timeouts.ReleaseFaulty
	}
	d.announceClosing()
	if s.directories.StopWithin(d, timeout) {
		if d.closeErr != nil {
			d.dir.Log.Warn("the copy here was not closed in order; the journal has all that was acknowledged", "error", d.closeErr)
		}
	} else if l := d.health.open.Load(); l != nil {
		l.end()
		applier.Monitor{Applier: l.Tail}.Abandon(writer.ErrClosed)
	}
}
