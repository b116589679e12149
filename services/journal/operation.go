package journal

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/notify"
)

// operationsWaiting bounds the operations of a directory that wait for their turn or are
// at their own work.
const operationsWaiting = 64

var errCrowded = fault.New(fault.Busy, "%d operations on the directory wait already", operationsWaiting)

// commitAge is how long after an operation its checkpoint comes: those that follow it
// closely share it, and do not find the disk busy with it.
const commitAge = 500 * time.Millisecond

// isolation says how far an operation keeps changes from the directory.
type isolation uint8

const (
	// sharing lets changes go on: what the operation makes true does not touch them.
	sharing isolation = iota + 1
	// ordering lets no entry come between its start and its finish: both are placed at
	// once, as there is nothing to do between them.
	ordering
	// excluding also has everything before it applied, and lets no change in until it is
	// applied itself: it changes the versions of data.
	excluding
)

// operation is something to be made true of images or snapshots.
type operation struct {
	isolation isolation
	// held says that the caller has paused the writer and will resume it.
	held bool
	// destroys says that what the operation takes away is needed to replay what came
	// before it: that is committed first.
	destroys bool
	// frees says that the operation makes room: it is carried out while there is none for
	// others.
	frees bool
	// ofJob says that a job takes this step, which has looked for objections by itself.
	ofJob bool
	// recovers says that it is part of a recovery, and does not wait for the end of that.
	recovers bool
	// callsIn says of which images the journal must have all writes that clients have answered; nil: of none.
	callsIn func(events.ImageID) bool
	// client is the numbered request that asks for it, or nil.
	client *events.Entry
	// intend decides what is to become true. It is called when the operation's turn has
	// come, so it sees what all operations before it did.
	intend func() (events.Event, error)
	// work is the operation's own work between its start and its finish; nil: none. Only
	// one that is sharing has any: others have their turn meanwhile.
	work func(ctx context.Context) error
	// ended is called at the end of its turn, if it had one; nil: nothing is.
	ended func()
}

// outcome is an operation that was done.
type outcome struct {
	intent   events.Event
	position events.Position // of the finish: the version that it gives
	at       events.Instant  // of its message
}

// operations carries operations out, one at a time but for their own work.
type operations struct {
	writer *writer
	copy   *host.Copy
	ctx    context.Context //nolint:containedctx // of the open directory: an operation outlasts its request
	hooks  Hooks
	turn   chan struct{} // holds a token while an operation has its turn
	line   chan struct{} // holds a token for each that waits, has its turn or works
	due    chan struct{} // signalled when a checkpoint should follow
	last   atomic.Uint64 // the position of the last finish

	running sync.WaitGroup
}

// Hooks connect a [Runner] to the other parts of an open directory. Each may be nil.
type Hooks struct {
	// Allow returns an error if the owner objects to an intent; see [Checks].
	Allow func(intent events.Event) error
	// Before is called before an operation waits for the lock, and the function that it returns after the operation.
	Before func(context.Context, operation) (after func(), err error)
	// After is called each time before the lock is released, and so before the caller gets its reply.
	After func(context.Context)
}

// newOperations returns a runner that logs through w, the writer of c. Operations run under ctx.
func newOperations(ctx context.Context, c *host.Copy, w *writer, hooks Hooks) *operations {
	return &operations{
		writer: w, copy: c, ctx: ctx, hooks: hooks,
		turn: make(chan struct{}, 1), line: make(chan struct{}, operationsWaiting), due: make(chan struct{}, 1),
	}
}

// Context returns the context that operations run under. It ends when the directory stops serving.
func (o *operations) Context() context.Context { return o.ctx }

// Queued returns the number of operations that wait for the lock, hold it, or do their own work.
func (o *operations) Queued() int { return len(o.line) }

// SetAllow replaces Hooks.Allow, which lets tests intercept intents. No operation may be running.
func (o *operations) SetAllow(allow func(intent events.Event) error) { o.hooks.Allow = allow }

// run carries an operation out when its turn has come, and returns when it is safe, and
// applied unless it is only ordering. When ctx ends first the operation goes on, if it
// has begun. Errors that say why it cannot be are those of [store.Store.Check].
func (o *operations) run(ctx context.Context, op operation) (outcome, error) {
	use := diskspace.Data
	if op.frees {
		use = diskspace.Release
	}
	if err := o.writer.awaitRoom(ctx, use); err != nil { // before its turn: others may make room
		return outcome{}, err
	}
	ctx, stop := o.writer.whileHeard(ctx)
	defer stop()
	if o.hooks.Before != nil {
		after, err := o.hooks.Before(ctx, op)
		if err != nil {
			return outcome{}, err
		}
		defer after()
	}
	var out outcome
	err := o.alone(ctx, func(context.Context) (err error) {
		if out, err = o.execute(op); op.ended != nil {
			op.ended()
		}
		return err
	})
	if cause := context.Cause(ctx); err != nil && fault.CodeOf(cause) == fault.NoQuorum {
		err = cause
	}
	if err != nil {
		return outcome{}, err
	}
	return out, nil
}

// onImage carries out an operation on an image. intend is called with the image when the
// operation's turn has come.
func (o *operations) onImage(ctx context.Context, op operation, name string, intend func(*store.Image) (events.Event, error)) (outcome, error) {
	op.intend = func() (events.Event, error) {
		image, err := imageOf(o.copy.Replica, name)
		if err != nil {
			return nil, err
		}
		return intend(image)
	}
	return o.run(ctx, op)
}

// alone calls f, with the life's context, while no other has the turn. When ctx ends
// before f does, f goes on.
func (o *operations) alone(ctx context.Context, f func(context.Context) error) error {
	leave, err := o.enter(ctx)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	o.running.Go(func() {
		err := f(o.ctx)
		if o.hooks.After != nil {
			o.hooks.After(o.ctx)
		}
		leave() // before the answer, so that the caller's next operation finds its place free
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	if o.ctx.Err() != nil {
		return errClosed
	}
	return fault.New(fault.Timeout, "it goes on, though nobody waits for it: %w", ctx.Err())
}

// enter waits for a turn; leave gives it up.
func (o *operations) enter(ctx context.Context) (leave func(), err error) {
	select {
	case o.line <- struct{}{}:
	default:
		return nil, errCrowded
	}
	select {
	case o.turn <- struct{}{}:
		return func() { <-o.turn; <-o.line }, nil
	case <-ctx.Done():
		<-o.line
		return nil, fault.New(fault.Timeout, "another operation on the directory is under way: %w", ctx.Err())
	case <-o.ctx.Done():
		<-o.line
		return nil, errClosed
	}
}

// aside calls work, with the life's context, while others have the turn of the operation
// that calls it, and returns when it has the turn again and sees what they have done.
func (o *operations) aside(work func(context.Context) error) error {
	<-o.turn
	err := work(o.ctx)
	o.turn <- struct{}{} // whoever has it gives it up when the life ends, too
	if err != nil {
		return err
	}
	return o.settled(o.ctx)
}

// wait returns when no operation runs any more.
func (o *operations) wait() { o.running.Wait() }

// settled returns when the replica shows what every operation that was answered has made
// true.
func (o *operations) settled(ctx context.Context) error {
	return o.copy.Tail.AwaitApplied(ctx, events.Position(o.last.Load()))
}

// execute carries out an operation whose turn has come.
func (o *operations) execute(op operation) (outcome, error) {
	w := o.writer
	if err := o.settled(o.ctx); err != nil {
		return outcome{}, err
	}
	if op.destroys { // outside of the pause: it takes as long as there is data to sync
		if _, err := o.copy.Tail.Commit(o.ctx); err != nil {
			return outcome{}, err
		}
	}
	if op.isolation == excluding && !op.held {
		if err := w.pause(); err != nil {
			return outcome{}, err
		}
		defer w.resume()
	}
	if op.isolation == excluding {
		if err := o.copy.Tail.Drain(o.ctx); err != nil {
			return outcome{}, err
		}
	}
	intent, err := op.intend()
	if err != nil {
		return outcome{}, err
	}
	if !op.ofJob && o.hooks.Allow != nil {
		if err := o.hooks.Allow(intent); err != nil {
			return outcome{}, err
		}
	}
	before, err := o.copy.Replica.Check(intent)
	if err != nil {
		return outcome{}, err
	}
	start := events.Entry{Event: events.OperationStarted{Intent: intent}}
	if e := op.client; e != nil {
		if start.Request, start.Notice, start.Version = e.Request, e.Notice, e.Version; e.Version != 0 && !slices.Equal(before, e.Before) {
			return outcome{}, fault.New(fault.VersionMismatch, "it finds the versions %v where %v were expected", before, e.Before)
		}
	}
	if op.isolation == ordering {
		return o.atOnce(start, intent, before)
	}
	return o.inSteps(start, intent, op.work)
}

// inSteps makes an operation true that may have work of its own between its start and its
// finish.
func (o *operations) inSteps(start events.Entry, intent events.Event, work func(context.Context) error) (out outcome, err error) {
	begun, err := o.writer.logSafe(start)
	if err != nil {
		return outcome{}, err
	}
	if work != nil {
		err = o.aside(work)
	}
	if err == nil {
		out, err = o.finish(begun.position, intent, start.Version)
	}
	if err == nil {
		err = o.applied(out.position)
	}
	o.concede(begun.position, err)
	return out, err
}

// atOnce makes an operation true that has no work of its own. Its start need not be safe
// before its finish has its place: the finish, which alone changes the replica, cannot be
// safe before it. So writers are not stopped.
func (o *operations) atOnce(start events.Entry, intent events.Event, before []events.Position) (outcome, error) {
	begun, finish, err := o.writer.logPair(start, func(started events.Position) events.Entry {
		return events.Entry{Version: start.Version, Before: before, Event: events.OperationFinished{Started: started}}
	})
	if err != nil {
		o.concede(begun.position, err)
		return outcome{}, err
	}
	o.done(finish)
	return outcome{intent, finish.position, finish.at}, nil
}

// done notes where the last finish stands.
func (o *operations) done(finish loggedEntry) {
	o.last.Store(uint64(finish.position))
	notify.Send(o.due)
}

// finish makes an operation true. version is that of [events.Entry].
func (o *operations) finish(started events.Position, intent events.Event, version events.Position) (outcome, error) {
	before, err := o.copy.Replica.Check(intent)
	if err != nil {
		return outcome{}, err
	}
	finish, err := o.writer.logSafe(events.Entry{Version: version, Before: before, Event: events.OperationFinished{Started: started}})
	if err != nil {
		return outcome{}, err
	}
	o.done(finish)
	return outcome{intent, finish.position, finish.at}, nil
}

// applied returns when a finish is applied. If that fails nothing more is taken before
// it was replayed: it would be checked against what the operation was to change.
func (o *operations) applied(position events.Position) error {
	err := o.copy.Tail.AwaitApplied(context.WithoutCancel(o.ctx), position)
	if err != nil {
		o.writer.close(err)
	}
	return err
}

// commits takes a checkpoint soon after an operation, until ctx ends: what is replayed
// after a crash is then hardly older than the last one.
func (o *operations) commits(ctx context.Context) error {
	for {
		select {
		case <-o.due:
		case <-ctx.Done():
			return nil
		}
		wait.Sleep(ctx, commitAge)
		if err := o.settled(ctx); err != nil {
			return nil //nolint:nilerr // the tail reports its failure itself
		}
		if _, err := o.copy.Tail.Commit(ctx); err != nil {
			return nil //nolint:nilerr // the same
		}
	}
}

// everyImage is for an operation that calls in all leases.
func everyImage(events.ImageID) bool { return true }

// imageNamed is for one that calls in the lease of an image; all, if the name is empty.
func imageNamed(r *store.Store, name string) func(events.ImageID) bool {
	image, ok := r.Lookup(name)
	return func(id events.ImageID) bool { return name == "" || ok && image.ID() == id }
}
