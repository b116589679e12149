package ops

import (
	"context"
	"errors"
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
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/writer"
)

// QueueMax bounds the operations of a directory that wait for the lock, hold it, or are in [Runner.WithoutLock].
const QueueMax = 64

// ErrQueueFull refuses an operation beyond [QueueMax]. A retry may succeed.
var ErrQueueFull = fault.New(fault.Busy, "%d operations on the directory are already waiting", QueueMax)

// checkpointDelay is the time from an operation to its checkpoint. Operations that follow closely share the checkpoint,
// and do not compete with it for the disk.
const checkpointDelay = 500 * time.Millisecond

// Isolation is how far an operation excludes changes of data.
type Isolation uint8

const (
	// Shared lets changes continue, because the operation does not affect them.
	Shared Isolation = iota + 1
	// Ordered allows no entry between the start and the finish. Both are placed at once.
	Ordered
	// Exclusive waits until all earlier changes are applied, and blocks new ones until the operation is applied, because
	// it changes the versions of data.
	Exclusive
)

// Operation describes one change of images, snapshots, jobs, history or schedules.
type Operation struct {
	Isolation Isolation
	// paused is set if the caller has paused the writer and will resume it.
	paused bool
	// Destroys is set if the operation removes data that a replay of earlier entries needs. A checkpoint precedes it.
	Destroys bool
	// Frees is set if the operation frees space. It may then use the space reserve.
	Frees bool
	// OfJob is set for the step of a job, which does its own checks. Hooks.Allow is skipped.
	OfJob bool
	// Recovers is set if the operation is part of a client's recovery, and so must not wait for the recovery to end.
	Recovers bool
	// Recalls selects the images whose clients must first deliver their cached writes; nil for none.
	Recalls func(events.ImageID) bool
	// Client is the numbered request that caused the operation, or nil.
	Client *events.Entry
	// first, if not nil, executes other operations before this one, without releasing the lock in between.
	first func() error
	// Intend returns the intent: the event that describes the change. It is called under the lock, so it sees the effects
	// of all earlier operations.
	Intend func() (events.Event, error)
	// OnEnd, if not nil, is called just before the operation releases the lock.
	OnEnd func()
}

// Outcome is the result of a successful operation.
type Outcome struct {
	intent   events.Event
	Position events.Position // of the finish, which is the new version
	At       events.Instant  // time of its message
}

// Runner executes the operations of one journal. The operation lock serializes them.
type Runner struct {
	writer        *writer.Writer
	copy          *host.Copy
	ctx           context.Context //nolint:containedctx // of the open directory: an operation outlasts its request
	hooks         Hooks
	lock          chan struct{} // the operation lock; contains a token while it is held
	queue         chan struct{} // contains a token for each operation that waits, has the lock or works
	checkpointDue chan struct{} // signaled after each finish
	lastFinish    atomic.Uint64 // its position

	running sync.WaitGroup
}

// Hooks connect a [Runner] to the other parts of an open directory. Each is optional.
type Hooks struct {
	// Allow returns an error if the owner objects to an intent; see [Checks].
	Allow func(intent events.Event) error
	// Before is called before an operation waits for the lock, and the function that it returns after the operation.
	Before func(context.Context, Operation) (after func(), err error)
	// After is called each time before the lock is released, and so before the caller gets its reply.
	After func(context.Context)
	// Disposable reports whether a feature has taken a snapshot for itself, so that it is removed with its image.
	Disposable func(store.SnapshotInfo) bool
	// InUse returns an error while a feature reads the snapshot at a position. Only a user's request removes it then.
	InUse func(events.Position) error
	// Announce makes operations emit lifecycle events. It is not set for the journal of local images, which only repeats
	// operations of the directory's journal.
	Announce bool
}

// NewRunner returns a runner that appends through w, the writer of c. Operations run under ctx.
func NewRunner(ctx context.Context, c *host.Copy, w *writer.Writer, hooks Hooks) *Runner {
	return &Runner{
		writer:        w,
		copy:          c,
		ctx:           ctx,
		hooks:         hooks,
		lock:          make(chan struct{}, 1),
		queue:         make(chan struct{}, QueueMax),
		checkpointDue: make(chan struct{}, 1),
	}
}

// Context returns the context that operations run under. It ends when the directory stops serving.
func (r *Runner) Context() context.Context { return r.ctx }

// Queued returns the number of operations that wait for the lock, hold it, or are in [Runner.WithoutLock].
func (r *Runner) Queued() int { return len(r.queue) }

func (r *Runner) inUse(snapshot events.Position) error {
	if r.hooks.InUse == nil {
		return nil
	}
	return r.hooks.InUse(snapshot)
}

// SetAllow replaces Hooks.Allow, which lets tests intercept intents. No operation may be running.
func (r *Runner) SetAllow(allow func(intent events.Event) error) { r.hooks.Allow = allow }

// Run executes an operation under the lock. It returns when the operation is durable and, unless it is Ordered, applied.
// If ctx ends first, an operation that has begun continues. An invalid intent gets the error of [store.Store.Check].
//
// The removal of a volume's image or of a deleted volume's snapshot is followed by further operations; see volumes.go.
func (r *Runner) Run(ctx context.Context, op Operation) (Outcome, error) {
	// Note under the lock, before the operation takes effect, whether it concerns a volume.
	var deletedVolume events.ImageID
	var volumeIsRemoved bool
	intend := op.Intend
	op.Intend = func() (events.Event, error) {
		intent, err := intend()
		deletedVolume = deletedVolumeOf(r.copy.Store, intent)
		volumeIsRemoved = removesVolume(r.copy.Store, intent)
		return intent, err
	}

	out, err := r.run(ctx, op)
	switch {
	case err != nil:
	case op.Client != nil, op.Recovers, op.OfJob:
		// op may be part of a recovery or of a job. No further operation follows, because it could have to wait for that
		// same recovery or job to end.
	case deletedVolume != 0:
		r.freeDeletedVolume(r.ctx, deletedVolume)
	case volumeIsRemoved:
		r.disownVolumes(r.ctx)
	}
	return out, err
}

// run executes one operation, without the follow-up operations that [Runner.Run] adds for volumes. It waits for disk
// space, calls the hook Before, and then journals the operation under the operation lock.
func (r *Runner) run(ctx context.Context, op Operation) (Outcome, error) {
	use := diskspace.Data
	if op.Frees {
		use = diskspace.Release
	}
	if err := r.writer.AwaitSpace(ctx, use); err != nil { // before taking the lock, which others need to free space
		return Outcome{}, err
	}
	ctx, stop := r.writer.UntilLogTimeout(ctx)
	defer stop()
	if r.hooks.Before != nil {
		after, err := r.hooks.Before(ctx, op)
		if err != nil {
			return Outcome{}, err
		}
		defer after()
	}

	var out Outcome
	err := r.WithLock(ctx, func(context.Context) (err error) {
		out, err = r.Execute(op)
		if op.OnEnd != nil {
			op.OnEnd()
		}
		return err
	})
	if err == nil {
		return out, nil
	}
	if cause := context.Cause(ctx); fault.CodeOf(cause) == fault.NoQuorum { // UntilLogTimeout has ended the wait
		return Outcome{}, cause
	}
	return Outcome{}, err
}

// OnImage runs an operation on the named image. intend is called with the image under the lock.
func (r *Runner) OnImage(ctx context.Context, op Operation, name string, intend func(*store.Image) (events.Event, error)) error {
	op.Intend = func() (events.Event, error) {
		image, err := FindImage(r.copy.Store, name)
		if err != nil {
			return nil, err
		}
		return intend(image)
	}
	_, err := r.Run(ctx, op)
	return err
}

// WithLock calls f under the operation lock, and passes it the runner's context, which lasts while the directory serves
// requests. If ctx ends while f runs, WithLock returns an error, but f continues in the background.
func (r *Runner) WithLock(ctx context.Context, f func(context.Context) error) error {
	leave, err := r.acquireLock(ctx)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	r.running.Go(func() {
		err := f(r.ctx)
		if r.hooks.After != nil {
			r.hooks.After(r.ctx)
		}
		leave() // before the reply, so that the caller's next operation finds a free slot
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	if r.ctx.Err() != nil {
		return writer.ErrClosed
	}
	return fault.New(fault.Timeout, "the operation continues in the background: %w", ctx.Err())
}

// acquireLock waits for the operation lock, and returns the function that releases it. It fails at once if too many
// callers are waiting already.
func (r *Runner) acquireLock(ctx context.Context) (leave func(), err error) {
	select {
	case r.queue <- struct{}{}:
	default:
		return nil, ErrQueueFull
	}
	select {
	case r.lock <- struct{}{}:
		return func() {
			<-r.lock
			<-r.queue
		}, nil
	case <-ctx.Done():
		<-r.queue
		return nil, fault.New(fault.Timeout, "another operation on the directory is under way: %w", ctx.Err())
	case <-r.ctx.Done():
		<-r.queue
		return nil, writer.ErrClosed
	}
}

// WithoutLock releases the caller's operation lock while work runs with the runner's context. It returns with the lock
// held again and, unless there is an error, with the intervening operations applied.
func (r *Runner) WithoutLock(work func(context.Context) error) error {
	<-r.lock
	err := work(r.ctx)
	r.lock <- struct{}{} // cannot block forever: every owner of the lock releases it when the context ends
	if err != nil {
		return err
	}
	return r.AwaitSettled(r.ctx)
}

// Wait returns when no operation is running.
func (r *Runner) Wait() { r.running.Wait() }

// AwaitSettled waits until the store shows the effect of every acknowledged operation.
func (r *Runner) AwaitSettled(ctx context.Context) error {
	return r.copy.Applier.AwaitApplied(ctx, events.Position(r.lastFinish.Load()))
}

// Execute validates and journals an operation, and keeps writes away from it as far as op.Isolation demands. Unlike
// [Runner.Run], it neither waits for space nor calls the hooks Before and After. The caller holds the operation lock,
// or is the runner's only user.
func (r *Runner) Execute(op Operation) (Outcome, error) {
	w := r.writer
	if err := r.AwaitSettled(r.ctx); err != nil {
		return Outcome{}, err
	}
	if op.first != nil {
		if err := op.first(); err != nil {
			return Outcome{}, err
		}
	}

	// If the operation removes data that a replay of earlier entries needs, a checkpoint must cover those entries first.
	// It is taken before the writer is paused, because it can take long.
	if op.Destroys {
		if _, err := r.copy.Applier.Commit(r.ctx); err != nil {
			return Outcome{}, err
		}
	}
	if op.Isolation == Exclusive && !op.paused {
		if err := w.Pause(); err != nil {
			return Outcome{}, err
		}
		defer w.Resume()
	}
	if op.Isolation == Exclusive {
		if err := r.copy.Applier.Drain(r.ctx); err != nil {
			return Outcome{}, err
		}
	}

	intent, err := op.Intend()
	if err != nil {
		return Outcome{}, err
	}
	if !op.OfJob && r.hooks.Allow != nil {
		if err := r.hooks.Allow(events.EffectOf(intent)); err != nil {
			return Outcome{}, err
		}
	}
	before, err := r.copy.Store.Check(intent)
	if err != nil {
		return Outcome{}, err
	}

	start := events.Entry{Event: events.OperationStarted{Intent: intent}}
	if request := op.Client; request != nil {
		start.Request = request.Request
		start.Notice = request.Notice
		start.Version = request.Version
		replayed := request.Version != 0
		if replayed && !slices.Equal(before, request.Before) {
			return Outcome{}, fault.New(fault.VersionMismatch, "found the versions %v where %v were expected", before, request.Before)
		}
	}
	if op.Isolation == Ordered {
		return r.executeAtOnce(start, intent, before)
	}
	return r.executeInSteps(start, intent)
}

// executeInSteps journals the start, and once that is safe, the finish.
func (r *Runner) executeInSteps(start events.Entry, intent events.Event) (Outcome, error) {
	started, err := r.writer.LogSafe(start)
	if err != nil {
		return Outcome{}, err
	}
	out, err := r.finish(started.Position, intent, start.Version)
	if err == nil {
		err = r.AwaitApplied(out.Position)
	}
	r.logFailureLater(started.Position, err)
	return out, err
}

// executeAtOnce journals an operation's two entries, its start and its finish, at consecutive positions, without
// pausing the writer. before has the versions that the finish expects. There is no need to wait until the start is
// durable: only the finish changes the store, and the finish cannot become durable before the start.
func (r *Runner) executeAtOnce(start events.Entry, intent events.Event, before []events.Position) (Outcome, error) {
	announce := r.announcer(intent, start.Version)
	started, finish, err := r.writer.LogPair(start, func(started events.Position) events.Entry {
		return events.Entry{Version: start.Version, Before: before, Event: events.OperationFinished{Started: started}}
	})
	if err != nil {
		r.logFailureLater(started.Position, err)
		return Outcome{}, err
	}
	return r.recordFinish(intent, finish, announce), nil
}

// recordFinish is called once an operation's second entry, its finish, is durable. It records the position for
// [Runner.AwaitSettled], requests a checkpoint, and publishes the operation's lifecycle events. A replay of the journal
// does not call it, and so publishes no events.
func (r *Runner) recordFinish(intent events.Event, finish writer.LoggedEntry, announce func(Outcome)) Outcome {
	r.lastFinish.Store(uint64(finish.Position))
	wait.Wake(r.checkpointDue)
	out := Outcome{intent: intent, Position: finish.Position, At: finish.At}
	announce(out)
	return out
}

// finish validates the intent again and journals the operation's finish, which makes it take effect. version is zero
// unless a client is replaying the operation.
func (r *Runner) finish(started events.Position, intent events.Event, version events.Position) (Outcome, error) {
	before, err := r.copy.Store.Check(intent)
	if err != nil {
		return Outcome{}, err
	}
	announce := r.announcer(intent, version)
	finish, err := r.writer.LogSafe(events.Entry{Version: version, Before: before, Event: events.OperationFinished{Started: started}})
	if err != nil {
		return Outcome{}, err
	}
	return r.recordFinish(intent, finish, announce), nil
}

// AwaitApplied returns when the entry at a position is applied. If that fails, the writer rejects all further changes:
// until a replay, they would be checked against a state that lacks the entry.
func (r *Runner) AwaitApplied(position events.Position) error {
	err := r.copy.Applier.AwaitApplied(context.WithoutCancel(r.ctx), position)
	if err != nil {
		r.writer.Reject(err)
	}
	return err
}

// RunCheckpoints takes a checkpoint soon after each operation, until ctx ends. A replay after a crash then rarely
// starts much before the last operation.
func (r *Runner) RunCheckpoints(ctx context.Context) error {
	for wait.Receive(ctx, r.checkpointDue) {
		wait.Sleep(ctx, checkpointDelay)
		if err := r.AwaitSettled(ctx); err != nil {
			return nil //nolint:nilerr // the applier reports its failure itself
		}
		if _, err := r.copy.Applier.Commit(ctx); err != nil {
			return nil //nolint:nilerr // the same
		}
	}
	return nil
}

// EveryImage is the Operation.Recalls that selects all images.
func EveryImage(events.ImageID) bool { return true }

// ImageNamed returns the Operation.Recalls that selects the named image, or all images if the name is empty.
func ImageNamed(r *store.Store, name string) func(events.ImageID) bool {
	image, ok := r.Lookup(name)
	return func(id events.ImageID) bool { return name == "" || (ok && image.ID() == id) }
}

// needsFailureEntry reports whether a started operation needs a finish that records its failure. If the writer has
// ended, the next opening recovers the operation instead.
func (r *Runner) needsFailureEntry(started events.Position, err error) bool {
	return started != 0 && err != nil && r.writer.Accepting()
}

// logFailureLater queues the entry that ends an operation as failed with err. started is the position of the
// operation's first entry. The queued entry is logged before any later entry. Without it, the next opening would
// complete the operation, although its caller was told that it had failed. logFailureLater does nothing if err is nil
// or the operation never started. If the directory is closing, it normally leaves the operation to the next opening.
func (r *Runner) logFailureLater(started events.Position, err error) {
	ending := r.ctx.Err() != nil && !errors.Is(err, bus.ErrFull)
	if r.needsFailureEntry(started, err) && !ending {
		r.writer.LogLater(failureEntry(started, err))
	}
}

// logFailure journals an operation's failure, and returns when that entry is durable. It retries while the log is full.
func (r *Runner) logFailure(started events.Position, cause error) {
	for r.ctx.Err() == nil {
		if _, err := r.writer.LogSafe(failureEntry(started, cause)); !errors.Is(err, bus.ErrFull) {
			return // logged, or the writer has ended
		}
		wait.Sleep(r.ctx, writer.FullRetryInterval)
	}
}

func failureEntry(started events.Position, cause error) events.Entry {
	return events.Entry{Event: events.OperationFinished{Started: started, Failure: string(fault.CodeOf(cause))}}
}

// Recover finishes the operations that an earlier opening has left unfinished, oldest first. They take effect if they
// still can, because their start was durable and a caller may rely on that.
func (r *Runner) Recover(ctx context.Context) error {
	for _, left := range r.copy.Store.Unfinished() {
		if err := r.recoverOne(ctx, left.Started, left.Intent); err != nil {
			return err
		}
	}
	return nil
}

// recoverOne ends an operation that an earlier opening has left unfinished. started is the position of its first entry.
// It journals the operation's finish or, if the intent no longer applies, its failure. It retries while the journal is
// full. An operation that fills an image from a parcel always fails, because a follower that lacks the parcel may have
// joined since.
func (r *Runner) recoverOne(ctx context.Context, started events.Position, intent events.Event) error {
	if _, fills := intent.(events.ImageFilled); fills {
		r.logFailure(started, fault.New(fault.Busy, "a follower without the parcel may have joined"))
		return ctx.Err()
	}

	var version events.Position // nonzero if a client was replaying the operation
	for _, c := range r.copy.Store.Clients().All().Clients {
		if c.Begun != nil && c.Begun.Started == started {
			version = c.Begun.Version
		}
	}

	for {
		out, err := r.finish(started, intent, version)
		switch {
		case err == nil:
			return r.AwaitApplied(out.Position)
		case errors.Is(err, bus.ErrFull):
			wait.Sleep(ctx, writer.FullRetryInterval)
			if ctx.Err() != nil {
				return ctx.Err()
			}
		case r.needsFailureEntry(started, err):
			r.logFailure(started, err)
			return ctx.Err()
		default:
			return err
		}
	}
}

// AwaitQuorum lets background work wait until changes have a quorum again. It has no timeout, but returns when ctx or
// the writer ends. It also waits until the store shows all changes whose outcome was unknown during the outage, so that
// the work does not resume from an outdated state.
func (r *Runner) AwaitQuorum(ctx context.Context) {
	w := r.writer
	for wait.Sleep(ctx, writer.FullRetryInterval) && w.Accepting() {
		if !w.Blocked() && r.WithLock(ctx, w.Drain) == nil {
			return
		}
	}
}
