package journal

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// unsettled reports whether an operation was started and needs a finish that says why it
// failed. One that ended with its writer is settled by the next opening.
func (o *operations) unsettled(started events.Position, err error) bool {
	return started != 0 && err != nil && o.writer.open()
}

// concede says that an operation failed, if one did, before anything is logged that comes
// later: who is told so and goes on must not find it done after a restart.
func (o *operations) concede(started events.Position, err error) {
	ending := o.ctx.Err() != nil && !errors.Is(err, bus.ErrFull)
	if o.unsettled(started, err) && !ending {
		o.writer.owe(failure(started, err))
	}
}

// abandon says that an operation failed, and returns when that is safe. A full log takes
// it when it has room.
func (o *operations) abandon(started events.Position, cause error) {
	for o.ctx.Err() == nil {
		if _, err := o.writer.logSafe(failure(started, cause)); !errors.Is(err, bus.ErrFull) {
			return // logged, or the life has ended
		}
		wait.Sleep(o.ctx, fullRetryTime)
	}
}

// failure is the finish of an operation that failed.
func failure(started events.Position, cause error) events.Entry {
	return events.Entry{Event: events.OperationFinished{Started: started, Failure: string(fault.CodeOf(cause))}}
}

// recover settles, oldest first, the operations that an earlier life has left without a
// finish: they become true where they still can, because their start was durable and
// somebody may have been told so.
func (o *operations) recover(ctx context.Context) error {
	for _, left := range o.copy.Replica.Unfinished() {
		if err := o.settle(ctx, left.Started, left.Intent); err != nil {
			return err
		}
	}
	return nil
}

func (o *operations) settle(ctx context.Context, started events.Position, intent events.Event) error {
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
			return o.applied(out.position)
		case errors.Is(err, bus.ErrFull):
			wait.Sleep(ctx, fullRetryTime)
			if ctx.Err() != nil {
				return ctx.Err()
			}
		case o.unsettled(started, err):
			o.abandon(started, err)
			return ctx.Err()
		default:
			return err
		}
	}
}

// awaitQuorum waits for as long as it takes, or until ctx or the writer ends: for work that nobody waits for. Then
// the replica shows all that was left undecided, so that the work does not go on from an older state.
func (o *operations) awaitQuorum(ctx context.Context) {
	w := o.writer
	for wait.Sleep(ctx, fullRetryTime) && w.open() {
		if !w.shut() && o.alone(ctx, w.Drain) == nil {
			return
		}
	}
}
