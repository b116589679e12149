package journal

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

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

// checkpointed announces a checkpoint. The next one does not wait long for a log without a quorum.
func (l *life) checkpointed(ctx context.Context, mark events.Mark) error {
	if l.res.dir.Left() {
		return nil
	}
	ctx, cancel := l.res.briefly(ctx)
	defer cancel()
	return l.committed(ctx, mark)
}

// staleRetryTime is the pause before a replicated log is asked again whose answer may have been an old one.
const staleRetryTime = 100 * time.Millisecond

// catchUp is [host.Copy.CatchUp] that does not believe at once that a replicated log has lost its tail: a server
// that lags, or was cut off, answers with the past.
func (l *life) catchUp(ctx context.Context) error {
	if err := l.front.settle(); err != nil {
		return err
	}
	s := l.res
	for began := time.Now(); ; {
		err := l.CatchUp(ctx)
		stale := errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrNotFound)
		if !stale || !s.replicated() || time.Since(began) >= s.deps.Timeouts.StaleLeader {
			return err
		}
		if !wait.Sleep(ctx, staleRetryTime) {
			return ctx.Err()
		}
	}
}

// readOn follows a claim that a replicated log has refused, until the log shows what lies behind the end that was
// known: only then can another claim succeed. What it shows may forbid that.
func (l *life) readOn(ctx context.Context, reason events.TagReason, refused error) error {
	known := l.Tail.LastSequence()
	for began := time.Now(); ; {
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		switch {
		case l.Tail.LastSequence() > known:
			return l.mayClaim(reason)
		case time.Since(began) >= l.timeouts().StaleLeader:
			return refused
		case !wait.Sleep(ctx, staleRetryTime):
			return ctx.Err()
		}
	}
}
