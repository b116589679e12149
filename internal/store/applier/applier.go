package applier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// Limits and defaults of an applier; see [Config].
const (
	// UnappliedBytesMax bounds the memory of logged messages that are not applied yet.
	UnappliedBytesMax = 64 << 20
	// SyncDelayMin and SyncDelayMax bound how long a logged message waits for a sync to begin if no flush requests one.
	// Within them, the delay is syncDelayFactor times the duration of the last sync.
	SyncAgeMin = 10 * time.Millisecond
	SyncAgeMax = 25 * time.Millisecond
	syncRest   = 9
	// backlogBytes of unapplied messages are a backlog, for which throughput matters more than latency. About 20 ms of it
	// are applied between two syncs.
	backlogBytes = 4 << 20
	// CheckpointInterval and CheckpointBytes are the defaults for how long, and how much, applied messages may stay
	// without a checkpoint. Together they bound what a restart replays. More frequent checkpoints are not better: they
	// compete with the log for the disk, and blocks that are overwritten before one cost nothing.
	CheckpointAge   = 5 * time.Second
	CheckpointBytes = 512 << 20
	// If 1/idlePart of CheckpointBytes is uncommitted and no message has arrived for idleTimeout, a checkpoint is taken at
	// once: a backlog is cleared or a client has paused, and the disk is idle.
	idlePart = 16
	idleAge  = 200 * time.Millisecond
	// clientsPollInterval is how soon the clients of an idle log are checked for trimming. It doubles up to
	// clientsPollIntervalMax while they lag and do not advance.
	clientsAge    = time.Second
	clientsAgeMax = 8 * time.Second
)

// Config configures an [Applier].
type Config struct {
	Replica *store.Store
	Log     *bus.Log
	Logger  *slog.Logger
	// Sync makes the log safe up to a sequence. If it is nil, Log is synced, which must then have all messages passed to
	// Logged.
	Sync func(ctx context.Context, sequence uint64) error
	// Stage makes logged writes visible to readers at once. An owner sets it, because its clients must see acknowledged
	// writes. A follower shows only applied writes. Messages replayed after a restart are not staged either, so wait for
	// [Applier.Drain] before serving reads.
	Stage bool
	// RecordSafe makes the store record how far the log is safe, so that a shorter log is detected regardless of
	// checkpoints. Do not set it for a log that may lose safe messages.
	NoteSafe bool
	// Batched is set for a follower, whose messages arrive as often as their source syncs them. There is then no need to
	// wait for more before a sync.
	Gathered bool
	// CheckpointInterval and CheckpointBytes bound the applied messages that are in no checkpoint. Zero selects the
	// constant of the same name.
	CheckpointAge   time.Duration
	CheckpointBytes uint64
	// OnApplied is called in order with each applied message, before its memory may be reused. Later messages may be
	// applied already. It may be nil.
	OnApplied func(m events.JournalMessage)
	// OnCommit is called after each checkpoint, before the log is trimmed. If it returns [ErrFenced], the applier ends
	// without applying or trimming more. It may be nil.
	OnCommit func(ctx context.Context, committed events.Mark) error
	// TrimBelow returns the greatest position that no consumer needs any more. It may
	// be nil: nothing is trimmed.
	TrimBelow func() events.Position
	// History returns from which entry on the log is retained although no consumer needs it, or zero for no history. It
	// also returns how many bytes that may take, or zero for as many as the disk can spare. Beyond that the oldest
	// messages are trimmed anyway. It is called as soon as the applier runs, and may be nil. See trimHistory.
	Keep func() (from events.Position, room uint64)
	// Delay returns how long after it was written a message is applied, and a channel that is closed when that may have
	// changed. It may be nil, for no delay. See delay.go.
	Delay func() (delay time.Duration, changed <-chan struct{})
	// Urgency is on while no head may be delayed. It may be nil.
	Prompt *Prompt
	// Signal is notified when a mark moves. It may be nil.
	Stir *wait.Signal
	// Account tracks the bytes that are yet to be written to disk. If it is nil, that of Log is used.
	Account *diskspace.Account
	// Clock returns the time by the clock that stamped the messages. If it is nil, the local clock is used.
	Clock func() time.Time
}

// Applier moves one directory's messages from the log to the store.
type Applier struct {
	cfg Config
	// trimming is held from when a trim computes its limit until the log is trimmed.
	trimming sync.Mutex
	trimmer  trimmer
	// trimRequested is set while a writer waits for space in the log.
	pressed atomic.Bool
	// unstaged is the run that the log ends in, which readers do not see yet. Only
	// Logged uses it.
	unstaged []*events.Batch

	mu    sync.Mutex
	queue []item // logged and not yet applied, in log order
	marks Marks
	// lastSeq and safeSeq are the log sequences of marks.Logged and marks.Safe.
	lastSeq, safeSeq uint64
	// unapplied is the bytes in queue, and reserved those granted by Reserve.
	unapplied, reserved int
	// account tracks how much of that is yet to be written; see updateAccount.
	account *diskspace.Account
	files   int // bytes that images' files may take beyond those of the messages
	// reservations are the waiting calls of Reserve. They are served in order, or small requests would starve a large one.
	line []*roomWaiter
	pace pace
	// replayed is closed when Replay has ended. replayTo is the last sequence that may have been applied before the store
	// was opened.
	replayed chan struct{}
	replayTo uint64
	holding  holding
	restores restores    // tracked only with Config.Batched
	told     events.Mark // the last committed mark that OnCommit accepted
	// wanted is the sequence up to which a caller waits for a sync.
	wanted  uint64
	waiters []waiter
	failure error

	// Each is signalled, never blocking, when the state it is named for changed.
	syncWanted, applyReady, checkpointDue, hurry, trimDue, heldMore chan struct{}
	// changed is closed when reservations or marks change. It is nil while there is no waiter.
	changed chan struct{}
}

// Marks are the stages of a directory's messages. No mark is ahead of the one before it.
type Marks struct {
	Logged, Safe, Applied, Committed events.Mark
}

type item struct {
	message events.JournalMessage
	seq     uint64
	bytes   int
	files   int // bytes that it may take in images' files beyond its own
}

// waiter is a callback that runs when a sequence is safe.
type waiter struct {
	seq  uint64
	done func(error)
}

// New returns an applier that starts at the store's last checkpoint.
func New(cfg Config) *Applier {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Sync == nil {
		cfg.Sync = func(ctx context.Context, _ uint64) error { return cfg.Log.Sync(ctx) }
	}
	cfg.CheckpointAge = cmp.Or(cfg.CheckpointAge, CheckpointAge)
	cfg.CheckpointBytes = cmp.Or(cfg.CheckpointBytes, CheckpointBytes)
	committed, seq := cfg.Replica.Committed()
	t := &Applier{
		cfg:           cfg,
		marks:         Marks{committed, committed, committed, committed},
		told:          committed,
		lastSeq:       seq,
		safeSeq:       seq,
		syncWanted:    make(chan struct{}, 1),
		applyReady:    make(chan struct{}, 1),
		checkpointDue: make(chan struct{}, 1),
		hurry:         make(chan struct{}, 1),
		trimDue:       make(chan struct{}, 1),
		heldMore:      make(chan struct{}, 1),
		replayed:      make(chan struct{}),
	}
	if noted, ok := cfg.Replica.Notes().NotedDue(); ok && cfg.Delay != nil {
		t.holding = holding{on: true, next: seq + 1, due: noted}
	}
	t.trimmer = trimmer{log: cfg.Log, below: cfg.TrimBelow, keep: cfg.Keep}
	t.account = cmp.Or(cfg.Account, cfg.Log.Account())
	return t
}

// Rebase resets the applier to the store's checkpoint, after a first sync has begun there. The queue must be empty.
func (t *Applier) Rebase() {
	committed, seq := t.cfg.Replica.Committed()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.marks = Marks{committed, committed, committed, committed}
	t.told = committed
	t.lastSeq, t.safeSeq, t.wanted = seq, seq, seq
	t.holding.next, t.holding.due = seq+1, seq
	t.announce()
}

// Run syncs, applies and checkpoints until ctx ends or a step fails. It returns ctx's cause or the failure, and so do
// all waiters. When ctx ends, it takes a final checkpoint.
func (t *Applier) Run(ctx context.Context) error {
	if t.cfg.Delay == nil { // messages will be applied without being recorded as due
		if err := t.cfg.Replica.Notes().ForgetDue(); err != nil {
			t.fail(err)
			return err
		}
	}
	group, inner := errgroup.WithContext(ctx)
	if t.cfg.Delay != nil {
		group.Go(func() error { return t.delayLoop(inner) })
	}
	group.Go(func() error { return t.syncLoop(inner) })
	group.Go(func() error { return t.applyLoop(inner) })
	group.Go(func() error { return t.checkpointLoop(inner) })
	err := group.Wait()
	if ctx.Err() != nil && err == nil {
		err = t.checkpoint(context.WithoutCancel(ctx))
	}
	if err == nil {
		err = context.Cause(ctx)
	}
	t.fail(err)
	return err
}

// RunWhile runs the applier while f runs, and takes a final checkpoint before it returns.
func (t *Applier) While(ctx context.Context, f func(context.Context) error) error {
	tailCtx, stopTail := context.WithCancel(context.WithoutCancel(ctx))
	defer stopTail()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	tailEnded := make(chan error, 1)
	go func() {
		err := t.Run(tailCtx)
		cancel(err)
		tailEnded <- err
	}()
	err := f(ctx)
	stopTail()
	if tailErr := <-tailEnded; !errors.Is(tailErr, context.Canceled) && !errors.Is(err, tailErr) { // f already has that error if it waited for the applier
		err = errors.Join(err, tailErr)
	}
	return err
}

// Logged queues a message that the log has acknowledged at seq, which must follow [Applier.LastSequence]. bytes is the
// message's memory, which the applier owns until the message is applied. While messages are delayed it retains none of
// it. Calls must not be concurrent.
func (t *Applier) Logged(m events.JournalMessage, seq uint64, bytes int) {
	if t.cfg.Stage {
		t.stage(m)
	}
	t.account.Wrote(bytes)
	files := t.inFiles(m)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cfg.Gathered {
		t.restores.note(m)
	}
	if t.holding.on {
		signal(t.heldMore)
	} else {
		t.enqueue(item{m, seq, bytes, files})
	}
	if t.safeSeq == t.lastSeq { // otherwise the sync timer is already running
		signal(t.syncWanted)
		t.cfg.Stir.Notify() // the sync may hang
	}
	// No waiter depends on this mark, so none is woken.
	t.marks.Logged, t.lastSeq = m.Ends(), seq
}

// stage makes a message visible to readers. A run that spans messages is staged only when it is complete, and an
// interrupted run never. Replayed messages are not staged, because there are no readers before they are applied.
func (t *Applier) stage(m events.JournalMessage) {
	batch, ok := m.(*events.Batch)
	if n := len(t.unstaged); n > 0 && !continues(t.unstaged[n-1], m) {
		t.unstaged = nil
	}
	switch {
	case !ok:
		return
	case batch.Open():
		t.unstaged = append(t.unstaged, batch)
		return
	}
	run := append(t.unstaged, batch)
	t.unstaged = nil
	if t.isReplaying() {
		return
	}
	for _, part := range run {
		t.cfg.Replica.Stage(part)
	}
}

// LastSequence returns the log sequence of the last message passed to Logged.
func (t *Applier) LastSequence() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastSeq
}

// Marks returns how far each stage has come.
func (t *Applier) Marks() Marks {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.marks
}

// Changed returns a channel that is closed when a mark other than Logged moves or the applier fails.
func (t *Applier) Changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.change()
}

// changedChan returns the channel that broadcast closes next. mu is held.
func (t *Applier) change() <-chan struct{} {
	if t.changed == nil {
		t.changed = make(chan struct{})
	}
	return t.changed
}

// WhenSafe calls done once everything logged so far is safe, or the applier has failed.
func (t *Applier) WhenSafe(done func(error)) {
	t.mu.Lock()
	if t.safeSeq >= t.lastSeq { // even if the applier has failed since
		t.mu.Unlock()
		done(nil)
		return
	}
	if t.failure == nil {
		t.waiters = append(t.waiters, waiter{t.lastSeq, done})
		t.wanted = t.lastSeq
		signal(t.syncWanted)
		t.mu.Unlock()
		return
	}
	err := t.failure
	t.mu.Unlock()
	done(err)
}

// Sync returns when everything logged so far is safe.
func (t *Applier) Sync(ctx context.Context) error {
	done := make(chan error, 1)
	t.WhenSafe(func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Drain returns when everything logged so far is safe and applied, including delayed messages. It does not wait for an
// incomplete run at the log's end, because only the next message decides whether that is void.
func (t *Applier) Drain(ctx context.Context) error { return t.drain(ctx, t.releaseAll()) }

// AwaitReplayed returns when everything that may have been applied before the store was opened is applied again. It
// does not wait for later delayed messages. Call it after [Applier.Replay] has returned.
func (t *Applier) AwaitReplayed(ctx context.Context) error { return t.drain(ctx, t.replayedTo()) }

// drain returns when the messages up to a sequence are applied, except for an incomplete run at the log's end.
func (t *Applier) drain(ctx context.Context, seq uint64) error {
	if err := t.Sync(ctx); err != nil {
		return err
	}
	return t.wait(ctx, func() bool {
		switch {
		case t.holding.on && t.holding.next <= seq:
			return false
		case len(t.queue) == 0 || t.queue[0].seq > seq:
			return true
		}
		next, err := nextStep(t.queue)
		return err == nil && next.decided == 0
	})
}

// AwaitApplied returns when everything up to a position is applied. A position that is
// not logged yet is waited for.
func (t *Applier) AwaitApplied(ctx context.Context, position events.Position) error {
	return t.wait(ctx, func() bool {
		if t.marks.Safe.Position < position {
			t.wanted = t.lastSeq
			signal(t.syncWanted)
		}
		return t.marks.Applied.Position >= position
	})
}

// Commit takes a checkpoint of what is applied now, and returns the mark that is
// committed then. A checkpoint that is under way and holds all of that will do.
func (t *Applier) Commit(ctx context.Context) (events.Mark, error) {
	marks := t.Marks()
	if marks.Committed == marks.Applied {
		return marks.Committed, nil
	}
	// The requested checkpoint includes everything applied so far.
	t.Hurry()
	var committed events.Mark
	err := t.wait(ctx, func() bool {
		committed = t.marks.Committed
		return committed.Position >= marks.Applied.Position
	})
	return committed, err
}

// wait returns when ok, which is called under the lock, is true.
func (t *Applier) wait(ctx context.Context, ok func() bool) error {
	for {
		t.mu.Lock()
		satisfied, failure, changed := t.failure == nil && ok(), t.failure, t.change()
		t.mu.Unlock()
		switch {
		case failure != nil:
			return failure
		case satisfied:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// broadcast wakes all goroutines that wait for a change. mu is held.
func (t *Applier) announce() {
	t.cfg.Stir.Notify()
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

// fail ends the applier: every present and future waiter gets the error.
func (t *Applier) fail(err error) {
	if err == nil {
		err = context.Canceled
	}
	t.mu.Lock()
	if t.failure == nil {
		t.failure = err
	}
	err = t.failure
	waiters := t.waiters
	t.waiters = nil
	t.tellUnderway()
	t.announce()
	t.mu.Unlock()
	for _, w := range waiters {
		w.done(err)
	}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

var (
	// ErrLostTail is returned when the log ends before what it had acknowledged.
	ErrLostTail = errors.New("the journal has lost messages that it had acknowledged")
	// ErrDiverged is returned when the log's history is not the store's.
	ErrDiverged = errors.New("the journal holds another history")
	// ErrInapplicable is returned when the log holds an entry that cannot be part of the store's history.
	ErrUnfit = errors.New("the journal does not fit the copy")
)

// wrapInapplicable wraps an error in [ErrInapplicable] if the entry caused it, rather than the files that it changes.
func unfit(err error) error {
	var mismatch *store.MismatchError
	if errors.As(err, &mismatch) || errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.Corrupt {
		return fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	return err
}

// IsJournalError reports whether an error concerns a journal's content, so that the store itself is still usable.
func InJournal(err error) bool {
	return slices.ContainsFunc([]error{
		ErrLostTail, ErrDiverged, ErrUnfit, ErrTrimmed, bus.ErrRolledBack, bus.ErrGap, bus.ErrNotFound,
		events.ErrCorrupt, events.ErrFormat, store.ErrGap, store.ErrDiverged,
	}, func(known error) bool { return errors.Is(err, known) })
}

// ErrAhead is returned when a log ends before a mark. Only the log that the mark comes from can show whether both have
// the same history.
var ErrAhead = errors.New("the other copy is ahead of the journal")

// ErrFenced is returned when the log rejects a node that had the directory open, because another node may have it now.
var ErrFenced = errors.New("another node may hold the directory")

// ErrTrimmed is returned when a log no longer holds what would continue a history.
var ErrTrimmed = errors.New("the journal was trimmed past that position")
