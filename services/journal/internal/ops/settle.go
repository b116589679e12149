package ops

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/writer"
)

// needsFailureEntry reports whether a started operation needs a finish that records its failure. If the writer has
// ended, the next opening recovers the operation instead.
func (o *Runner) needsFailureEntry(started events.Position, err error) bool {
	return started != 0 && err != nil && o.writer.Accepting()
}

// logFailureLater logs an operation's failure, if it failed, before any later entry. A caller that gets the error and
// carries on must not find the operation done after a restart.
func (o *Runner) logFailureLater(started events.Position, err error) {
	ending := o.ctx.Err() != nil && !errors.Is(err, bus.ErrFull)
	if o.needsFailureEntry(started, err) && !ending {
		o.writer.LogLater(failureEntry(started, err))
	}
}

// logFailure logs an operation's failure, and returns when that is safe. It retries while the log is full.
func (o *Runner) logFailure(started events.Position, cause error) {
	for o.ctx.Err() == nil {
		if _, err := o.writer.LogSafe(failureEntry(started, cause)); !errors.Is(err, bus.ErrFull) {
			return // logged, or the writer has ended
		}
		wait.Sleep(o.ctx, writer.FullRetryInterval)
	}
}

// failureEntry returns the finish of a failed operation.
func failureEntry(started events.Position, cause error) events.Entry {
	return events.Entry{Event: events.OperationFinished{Started: started, Failure: string(fault.CodeOf(cause))}}
}

// Recover finishes the operations that an earlier opening has left unfinished, oldest first. They take effect if they
// still can, because their start was durable and a caller may rely on that.
func (o *Runner) Recover(ctx context.Context) error {
	for _, left := range o.copy.Replica.Unfinished() {
		if err := o.recoverOne(ctx, left.Started, left.Intent); err != nil {
			return err
		}
	}
	return nil
}

func (o *Runner) recoverOne(ctx context.Context, started events.Position, intent events.Event) error {
	var version events.Position
	for _, c := range store.Table(o.copy.Replica).All().Clients {
		if c.Begun != nil && c.Begun.Started == started {
			version = c.Begun.Version
		}
	}
	for {
		out, err := o.finish(started, intent, version)
		switch {
		case err == nil:
			return o.AwaitApplied(out.Position)
		case errors.Is(err, bus.ErrFull):
			wait.Sleep(ctx, writer.FullRetryInterval)
			if ctx.Err() != nil {
				return ctx.Err()
			}
		case o.needsFailureEntry(started, err):
			o.logFailure(started, err)
			return ctx.Err()
		default:
			return err
		}
	}
}

// AwaitQuorum waits for a quorum without a timeout, until ctx or the writer ends. It is for background work. Afterwards
// the store shows all changes whose outcome was undecided, so the work does not resume from a stale state.
func (o *Runner) AwaitQuorum(ctx context.Context) {
	w := o.writer
	for wait.Sleep(ctx, writer.FullRetryInterval) && w.Accepting() {
		if !w.Blocked() && o.WithLock(ctx, w.Drain) == nil {
			return
		}
	}
}
