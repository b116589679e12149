package journal

import "tidemark/internal/store/applier"

// handOver ends a directory that another master can open, in bounded time and without an error: what was
// acknowledged is in the log, whatever becomes of the copy here. One that hangs in its disk is left behind.
func (s *Service) handOver(d *directory) {
	wait := s.deps.Timeouts.Release
	if d.health.verdict().cause != nil {
		wait = s.deps.Timeouts.ReleaseFaulty
	}
	d.announceClosing()
	if s.directories.StopWithin(d, wait) {
		if d.closeErr != nil {
			d.dir.Log.Warn("the copy here was not closed in order; the journal has all that was acknowledged", "error", d.closeErr)
		}
	} else if l := d.health.open.Load(); l != nil {
		l.end()
		applier.Monitor{Applier: l.Tail}.Abandon(errClosed)
	}
}
