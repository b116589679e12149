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
	"tidemark/internal/base/memory"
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
	SyncDelayMin    = 10 * time.Millisecond
	SyncDelayMax    = 25 * time.Millisecond
	syncDelayFactor = 9
	// backlogBytes is the amount of unapplied messages that counts as a backlog. Throughput then matters more than
	// latency, so syncs are about 20 ms apart.
	backlogBytes = 4 << 20
	// CheckpointInterval and CheckpointBytes are the defaults for how long, and how much, applied messages may stay
	// without a checkpoint. Together they bound what a restart replays. More frequent checkpoints are not better: they
	// compete with the log for the disk, and blocks that are overwritten before one cost nothing.
	CheckpointInterval = 5 * time.Second
	CheckpointBytes    = 512 << 20
	// If 1/idlePart of CheckpointBytes is uncommitted and no message has arrived for idleTimeout, a checkpoint is taken at
	// once: a backlog is cleared or a client has paused, and the disk is idle.
	idlePart    = 16
	idleTimeout = 200 * time.Millisecond
	// followersPollInterval is how soon the followers of an idle log are checked for trimming. It doubles up to
	// followersPollIntervalMax while they lag and do not advance.
	followersPollInterval    = time.Second
	followersPollIntervalMax = 8 * time.Second
)

// Config configures an [Applier].
type Config struct {
	Store  *store.Store
	Log    *bus.Log
	Logger *slog.Logger
	// Sync makes the log safe up to a sequence. If it is nil, the applier syncs Log, which must then already have every
	// message that was passed to [Applier.Logged].
	Sync func(ctx context.Context, sequence uint64) error
	// FinishLogged is called without a lock before the end of the log is looked at. It passes the entries that are so far only
	// staged to [Applier.LoggedStaged]. It may be nil.
	FinishLogged func()
	// Stage makes logged writes visible to readers at once. An owner sets it, because its clients must see acknowledged
	// writes. A follower shows only applied writes. Messages replayed after a restart are not staged either, so wait for
	// [Applier.Drain] before serving reads.
	Stage bool
	// RecordSafe makes the store record how far the log is safe, so that a shorter log is detected regardless of
	// checkpoints. Do not set it for a log that may lose safe messages.
	RecordSafe bool
	// Lossy is set for a log that may lose safe messages in a power cut. The store's files may then hold writes that no
	// replay repeats: see [store.Store.ExpectLostEntries].
	Lossy bool
	// Batched is set for a follower, whose messages arrive as often as their source syncs them. There is then no need to
	// wait for more before a sync.
	Batched bool
	// SyncSpacing is the least time between those syncs of a Batched log for which no caller waits. It does not delay a
	// claim, an operation or a backlog.
	SyncSpacing time.Duration
	// CheckpointInterval and CheckpointBytes bound the applied messages that are in no checkpoint. Zero selects the
	// constant of the same name. A small limit of the log lowers the bytes: see [CheckpointBytesWithin].
	CheckpointInterval time.Duration
	CheckpointBytes    uint64
	// Group is shared by the appliers on one disk. It may be nil.
	Group Group
	// Mirrored reports whether the copy follows another site or is followed by one. Its checkpoints then take care not to
	// delay the log's syncs. It may be nil. See spread.go.
	Mirrored func() bool
	// OnApplied is called in order with each applied message, before its memory may be reused. Later messages may be
	// applied already. It may be nil.
	OnApplied func(m events.JournalMessage)
	// OnCommit is called after each checkpoint, before the log is trimmed. If it returns [ErrFenced], the applier ends
	// without applying or trimming more. It may be nil.
	OnCommit func(ctx context.Context, committed events.Mark) error
	// TrimBelow returns the greatest position that no follower of the journal needs any more. If it is nil, nothing is
	// trimmed.
	TrimBelow func() events.Position
	// History returns the position from which the log is retained although no follower needs it, or zero for no history.
	// It also returns how many bytes that may take, or zero for as many as the disk can spare. Beyond that the oldest
	// messages are trimmed anyway. It is called as soon as the applier runs, and may be nil. See trimHistory.
	History func() (from events.Position, bytesMax uint64)
	// Delay returns how long after it was written a message is applied, and a channel that is closed when that may have
	// changed. It may be nil, for no delay. See delay.go.
	Delay func() (delay time.Duration, changed <-chan struct{})
	// Urgency is on while no head may be delayed. It may be nil.
	Urgency *Urgency
	// Signal is notified when a mark moves. It may be nil.
	Signal *wait.Signal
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
	trimRequested atomic.Bool
	// unstaged holds the batches of an incomplete run at the log's end, which readers do not see yet. Only Stage uses it.
	unstaged []*events.Batch

	mu    sync.Mutex
	queue []item // logged and not yet applied, in log order
	marks Marks
	// lastSeq and safeSeq are the log sequences of marks.Logged and marks.Safe.
	lastSeq, safeSeq uint64
	// unapplied is the bytes in queue, and reserved those granted by Reserve.
	unapplied, reserved int
	// share is their sum in the pool of all directories; nil if memory is not limited.
	share *memory.Share
	// account tracks how much of that is yet to be written; see updateAccount.
	account *diskspace.Account
	files   int // bytes that images' files may take in addition to the size of the messages
	// reservations are the waiting calls of Reserve. They are served in order, or small requests would starve a large one.
	reservations []*reservation
	pacer        pacer
	// replayed is closed when Replay has ended. replayTo is the last sequence that may have been applied before the store
	// was opened.
	replayed chan struct{}
	replayTo uint64
	// recovers is set while the store recovers, once replayTo is known to cover all that its files may hold. knownSafe is
	// the sequence of the store's safe marker at the start.
	recovers  bool
	knownSafe uint64
	delayed   delayState
	restores  restores    // tracked only with Config.Batched
	published events.Mark // the last committed mark that OnCommit accepted
	// wantedSeq is the sequence up to which a caller waits for a sync.
	wantedSeq uint64
	waiters   []waiter
	failure   error

	// Each channel wakes one loop, without blocking the sender, when the condition in its name may have become true.
	syncWanted, applyReady, checkpointDue, taskDue, trimDue, moreDelayed chan struct{}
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
	files   int // bytes that it may take in images' files in addition to its own size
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
	cfg.CheckpointInterval = cmp.Or(cfg.CheckpointInterval, CheckpointInterval)
	cfg.CheckpointBytes = cmp.Or(cfg.CheckpointBytes, CheckpointBytes)
	if dirty := cfg.Log.Memory().Budget().Dirty; dirty > 0 { // a memory limit also bounds the data that waits for the disk
		cfg.CheckpointBytes = min(cfg.CheckpointBytes, uint64(dirty))
	}
	if cfg.Lossy {
		cfg.Store.ExpectLostEntries()
	}

	committed, seq := cfg.Store.Committed()
	a := &Applier{
		cfg:           cfg,
		marks:         Marks{committed, committed, committed, committed},
		published:     committed,
		share:         cfg.Log.Memory().Unapplied(),
		lastSeq:       seq,
		safeSeq:       seq,
		syncWanted:    make(chan struct{}, 1),
		applyReady:    make(chan struct{}, 1),
		checkpointDue: make(chan struct{}, 1),
		taskDue:       make(chan struct{}, 1),
		trimDue:       make(chan struct{}, 1),
		moreDelayed:   make(chan struct{}, 1),
		replayed:      make(chan struct{}),
	}
	// If messages were being delayed when the store was last open, the delay continues from the start.
	if due, ok := cfg.Store.Markers().RecordedDue(); ok && cfg.Delay != nil {
		a.delayed = delayState{on: true, next: seq + 1, due: due}
	}
	_, a.knownSafe = cfg.Store.Markers().RecordedSafe()
	a.trimmer = trimmer{log: cfg.Log, below: cfg.TrimBelow, history: cfg.History}
	a.account = cmp.Or(cfg.Account, cfg.Log.Account())
	return a
}

// Rebase resets the applier to the store's checkpoint, after a first sync has begun there. The queue must be empty.
func (a *Applier) Rebase() {
	committed, seq := a.cfg.Store.Committed()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.marks = Marks{committed, committed, committed, committed}
	a.published = committed
	a.lastSeq = seq
	a.safeSeq = seq
	a.wantedSeq = seq
	a.delayed.next = seq + 1
	a.delayed.due = seq
	a.broadcast()
}

// Run syncs, applies and checkpoints until ctx ends or a step fails. It returns ctx's cause or the failure, and all
// waiters receive the same error. When ctx ends, it takes a final checkpoint.
func (a *Applier) Run(ctx context.Context) error {
	// An earlier run with a delay may have left a due marker, which says that no later message has been applied. A run
	// without a delay does not advance that marker, so it would become false.
	if a.cfg.Delay == nil {
		if err := a.cfg.Store.Markers().ClearDue(); err != nil {
			a.fail(err)
			return err
		}
	}

	group, inner := errgroup.WithContext(ctx)
	if a.cfg.Delay != nil {
		group.Go(func() error { return a.delayLoop(inner) })
	}
	group.Go(func() error { return a.syncLoop(inner) })
	group.Go(func() error { return a.applyLoop(inner) })
	group.Go(func() error { return a.checkpointLoop(inner) })
	err := group.Wait()
	if ctx.Err() != nil && err == nil {
		err = a.checkpoint(context.WithoutCancel(ctx))
	}
	if err == nil {
		err = context.Cause(ctx)
	}
	a.fail(err)
	return err
}

// RunWhile runs the applier while f runs, and takes a final checkpoint before it returns.
func (a *Applier) RunWhile(ctx context.Context, f func(context.Context) error) error {
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ended := make(chan error, 1)
	go func() {
		err := a.Run(runCtx)
		cancel(err)
		ended <- err
	}()
	err := f(ctx)
	stop()
	// f has already returned the applier's error if it waited for the applier.
	if runErr := <-ended; !errors.Is(runErr, context.Canceled) && !errors.Is(err, runErr) {
		err = errors.Join(err, runErr)
	}
	return err
}

// Logged queues a message that the log has acknowledged at the sequence seq, which must follow [Applier.LastSequence].
// bytes is the size of the message in memory. The applier owns that memory until the message is applied. While a
// configured delay holds messages back, the applier does not retain the message, and reads it from the log again when
// it is due. Calls must not be concurrent.
func (a *Applier) Logged(m events.JournalMessage, seq uint64, bytes int) {
	if a.cfg.Stage {
		a.Stage(m)
	}
	a.LoggedStaged(m, seq, bytes)
}

// LoggedStaged is [Applier.Logged] for a message whose entries were passed to [Applier.Stage] already.
func (a *Applier) LoggedStaged(m events.JournalMessage, seq uint64, bytes int) {
	a.account.Wrote(bytes)
	files := a.fileOverhead(m)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cfg.Batched {
		a.restores.record(m)
	}
	if a.delayed.on {
		wait.Wake(a.moreDelayed)
	} else {
		a.enqueue(item{message: m, seq: seq, bytes: bytes, files: files})
	}
	if a.safeSeq == a.lastSeq { // otherwise the sync timer is already running
		wait.Wake(a.syncWanted)
		// This makes PublishHeads resume its repeated heads. If the sync hangs, the safe mark does not move, and so
		// triggers no head.
		a.cfg.Signal.Notify()
	}
	// No waiter depends on the Logged mark, so there is no broadcast.
	a.marks.Logged = m.Ends()
	a.lastSeq = seq
	if a.cfg.SyncSpacing > 0 && endsSpacing(m, a.marks) {
		a.wantedSeq = seq
		wait.Wake(a.syncWanted)
	}
}

// Stage makes a logged message visible to the store's readers before it is applied. A run that spans several messages
// is staged only when its last message arrives, and a run that another message interrupts is never staged. Replayed
// messages are not staged, because there are no readers before they are applied.
func (a *Applier) Stage(m events.JournalMessage) {
	batch, isBatch := m.(*events.Batch)
	if n := len(a.unstaged); n > 0 && !continuesRun(a.unstaged[n-1], m) {
		a.unstaged = nil
	}
	switch {
	case !isBatch:
		return
	case batch.Open(): // it ends inside a run
		a.unstaged = append(a.unstaged, batch)
		return
	}
	run := append(a.unstaged, batch)
	a.unstaged = nil
	if a.isReplaying() {
		return
	}
	for _, part := range run {
		a.cfg.Store.Stage(part)
	}
}

func (a *Applier) finishLogged() {
	if a.cfg.FinishLogged != nil {
		a.cfg.FinishLogged()
	}
}

// LastSequence returns the log sequence of the last message passed to Logged.
func (a *Applier) LastSequence() uint64 {
	a.finishLogged()
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.lastSeq
}

// Marks returns how far the directory's messages have been logged, synced, applied and included in a checkpoint.
func (a *Applier) Marks() Marks {
	a.finishLogged()
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.marks
}

// Safe returns the position of the mark Safe. Unlike [Applier.Marks], it lets the newest message go on growing.
func (a *Applier) Safe() events.Position {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.marks.Safe.Position
}

// Changed returns a channel that is closed when a mark other than Logged moves, the log is trimmed or the applier fails.
func (a *Applier) Changed() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.changedChan()
}

// changedChan returns the channel that broadcast closes next. mu is held.
func (a *Applier) changedChan() <-chan struct{} {
	if a.changed == nil {
		a.changed = make(chan struct{})
	}
	return a.changed
}

// WhenSafe requests a sync of the log, and calls done with nil once every message logged so far is safe, which means
// durable. If the applier fails first, done receives that failure. WhenSafe may call done before it returns.
func (a *Applier) WhenSafe(done func(error)) {
	a.finishLogged()
	a.mu.Lock()
	if a.safeSeq >= a.lastSeq { // all is durable, so done gets nil even if the applier has failed
		a.mu.Unlock()
		done(nil)
		return
	}
	if a.failure == nil {
		a.waiters = append(a.waiters, waiter{a.lastSeq, done})
		a.wantedSeq = a.lastSeq
		wait.Wake(a.syncWanted)
		a.mu.Unlock()
		return
	}
	err := a.failure
	a.mu.Unlock()
	done(err)
}

// Sync returns when everything logged so far is durable in the log.
func (a *Applier) Sync(ctx context.Context) error {
	done := make(chan error, 1)
	a.WhenSafe(func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Drain returns when everything logged so far is safe and applied. It makes delayed messages due at once. It does not
// wait for an incomplete run at the log's end, because only the next message decides whether that is void.
func (a *Applier) Drain(ctx context.Context) error {
	a.finishLogged()
	return a.drain(ctx, a.makeAllDue())
}

// AwaitReplayed returns when every message that may have been applied before the store was opened has been reapplied.
// It does not wait for later delayed messages. Call it after [Applier.Replay] has returned.
func (a *Applier) AwaitReplayed(ctx context.Context) error { return a.drain(ctx, a.replayedTo()) }

// drain returns when the messages up to a sequence are applied, except for an incomplete run at the log's end.
func (a *Applier) drain(ctx context.Context, seq uint64) error {
	if err := a.Sync(ctx); err != nil {
		return err
	}
	return a.wait(ctx, func() bool { return a.drained(seq) })
}

// drained reports whether all messages up to the sequence seq have been applied. An incomplete run at the log's end is
// not waited for, because it cannot be applied yet. mu is held.
func (a *Applier) drained(seq uint64) bool {
	switch {
	case a.delayed.on && a.delayed.next <= seq: // a configured delay still holds some of the messages back
		return false
	case len(a.queue) == 0 || a.queue[0].seq > seq:
		return true
	}
	next, err := nextStep(a.queue)
	return err == nil && next.decided == 0 // only an incomplete run is left
}

// AwaitApplied returns when everything up to a position is applied. The position need not be logged yet. Only messages
// that are durable in the log are applied, so AwaitApplied requests a sync of the log if necessary.
func (a *Applier) AwaitApplied(ctx context.Context, position events.Position) error {
	a.finishLogged()
	return a.wait(ctx, func() bool {
		if a.marks.Safe.Position < position {
			a.wantedSeq = a.lastSeq
			wait.Wake(a.syncWanted)
		}
		return a.marks.Applied.Position >= position
	})
}

// Commit waits until everything applied so far is in a checkpoint, which it requests if necessary, and returns the
// committed mark.
func (a *Applier) Commit(ctx context.Context) (events.Mark, error) {
	marks := a.Marks()
	if marks.Committed == marks.Applied {
		return marks.Committed, nil
	}
	// The requested checkpoint includes everything applied so far.
	a.RequestCheckpoint()
	var committed events.Mark
	err := a.wait(ctx, func() bool {
		committed = a.marks.Committed
		return committed.Position >= marks.Applied.Position
	})
	return committed, err
}

// wait blocks until ok, which is called with mu held, returns true. It fails if the applier fails or ctx ends.
func (a *Applier) wait(ctx context.Context, ok func() bool) error {
	for {
		a.mu.Lock()
		satisfied := a.failure == nil && ok()
		failure := a.failure
		changed := a.changedChan()
		a.mu.Unlock()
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
func (a *Applier) broadcast() {
	a.cfg.Signal.Notify()
	if a.changed != nil {
		close(a.changed)
		a.changed = nil
	}
}

// fail ends the applier: every present and future waiter gets the error.
func (a *Applier) fail(err error) {
	if err == nil {
		err = context.Canceled
	}
	a.mu.Lock()
	if a.failure == nil {
		a.failure = err
	}
	err = a.failure
	waiters := a.waiters
	a.waiters = nil
	a.updateAccount()
	a.broadcast()
	a.mu.Unlock()
	for _, w := range waiters {
		w.done(err)
	}
}

var (
	// ErrLostTail is returned when the log ends before a message that it had acknowledged.
	ErrLostTail = errors.New("the journal has lost messages that it had acknowledged")
	// ErrDiverged is returned when the log's history is not the store's.
	ErrDiverged = errors.New("the journal holds another history")
	// ErrInapplicable is returned when the log holds an entry that cannot be part of the store's history.
	ErrInapplicable = errors.New("the journal does not fit the copy")
)

// wrapInapplicable wraps an error in [ErrInapplicable] if the entry caused it, rather than the files that it changes.
func wrapInapplicable(err error) error {
	var mismatch *store.MismatchError
	if errors.As(err, &mismatch) || errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.Corrupt {
		return fmt.Errorf("%w: %w", ErrInapplicable, err)
	}
	return err
}

// IsJournalError reports whether an error concerns a journal's content, so that the store itself is still usable.
func IsJournalError(err error) bool {
	known := []error{
		ErrLostTail, ErrDiverged, ErrInapplicable, ErrTrimmed, bus.ErrRolledBack, bus.ErrGap, bus.ErrNotFound,
		events.ErrCorrupt, events.ErrFormat, store.ErrGap, store.ErrDiverged,
	}
	return slices.ContainsFunc(known, func(target error) bool { return errors.Is(err, target) })
}

// ErrAhead is returned when a log ends before another copy's mark. Only that copy's log can show whether both have the
// same history.
var ErrAhead = errors.New("the other copy is ahead of the journal")

// ErrFenced is returned when the log rejects a node that had the directory open, because another node may have it now.
var ErrFenced = errors.New("another node may hold the directory")

// ErrTrimmed is returned when a log no longer has the message that would continue a history.
var ErrTrimmed = errors.New("the journal was trimmed past that position")
