package writer

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
)

const (
	// entryOverhead is an upper bound for the size of an entry without its data and versions, in bytes.
	entryOverhead = 64
	versionBytes  = 9
	// requestBytes is the additional size of an entry with a client's request number.
	requestBytes = 32
)

// Writer assigns each change of a directory its position, and appends it to the log. It is safe for concurrent use.
type Writer struct {
	store        *store.Store
	log          *bus.Log
	front        *frontlog.Log // nil for the journal of local images
	frontEnabled func() bool
	applier      *applier.Applier
	subject      string
	settings     Settings
	now          func() time.Time
	claim        func(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error)
	spaceGate    spaceGate
	disks        bus.Space
	expendable   bool
	load         *job.Load
	background   background
	gate         quorumGate
	undecided    undecided
	latch        *Latch
	logger       *slog.Logger
	onFull       func(why error)
	fullTimeout  atomic.Int64 // a time.Duration; see SetFullTimeout
	// maxEntry is the highest entry number in a tag.
	maxEntry uint32

	mu sync.Mutex
	// queue contains the unpublished batches, oldest first. New entries go into the last one, unless cut is set.
	queue []*openBatch
	cut   bool
	// tag and next are the position of the next entry. next may be maxEntry+1.
	tag  events.Tag
	next uint32
	// pending has the version of each object with a placed change that the store has not applied yet.
	pending map[objectKey]events.Position
	scratch []events.Position
	marker  flushMarker
	gather  gatherer
	// deferred has the entries of LogLater, to be placed before the next entry.
	deferred      []events.Entry
	deferredUntil time.Time // before then they are placed only with another entry
	paused        int       // how many callers block new changes
	rewinding     bool      // rewind is freeing positions
	exclusive     bool      // a caller of Pause has the writer to itself
	publisher     publisher
	failure       error
	changed       *sync.Cond // on mu; signals paused, exclusive, rewinding, publisher, queue and failure
	kick          chan struct{}

	unfinished unfinished
	logged     unapplied
	buffers    bufferPool

	end endState
}

// endState describes the end of the log. Only the current [publisher] uses it.
type endState struct {
	// mark is the end of the log; inRun is set if it lies inside a run. fullSince is when the log became full, or zero.
	mark      events.Mark
	inRun     bool
	fullSince time.Time
	// unseen counts the changes in [undecided] that are logged, but hidden from readers until their run is complete.
	unseen int
	steady steadiness
}

type objectKey struct {
	image events.ImageID
	index uint64
}

// openBatch is a future message: entries of one tag, or the claim of a tag.
type openBatch struct {
	tag         events.Tag
	claim       events.TagReason // set for a claim, which has no entries
	first       events.Position  // at which its first entry was placed
	builder     *events.BatchBuilder
	sealed      sealedBatch
	completions []completion
	reserved    int             // bytes reserved with [applier.Applier.Reserve]
	growth      int             // bytes reserved with [applier.Applier.AddGrowth]
	undecided   int             // how many of its changes [undecided] has
	forced      bool            // send it as soon as no message is in flight
	opened      time.Time       // when the first entry arrived; set only if messages are delayed
	published   *events.Instant // if not nil, receives the message's time before the completions run
}

type completion struct {
	done    func(error)
	durable bool // call done only when the entry survives a power loss; see [Writer.complete]
	// isChange is set for a change of data, which may fail with an unknown outcome; see [Writer.failUndecided].
	isChange bool
}

// Config is what a [Writer] needs.
type Config struct {
	Store    *store.Store
	Log      *bus.Log
	Applier  *applier.Applier // of Log and Store; it must call [Writer.Applied] and [Writer.FinishLogged]
	Subject  string           // of the messages with entries
	Settings Settings
	Timeouts Timeouts
	Logger   *slog.Logger
	Latch    *Latch // may be nil
	// Expendable makes writes fail before any other work of the node lacks space.
	Expendable bool
	// Disks and Load are those of the node, for [Writer.BeginBackground].
	Disks bus.Space
	Load  *job.Load
	// Replicated is set if several servers store the log, so that an append needs a quorum.
	Replicated bool
	// Front is the front log, or nil. FrontEnabled reports whether it may be used at the moment.
	Front        *frontlog.Log
	FrontEnabled func() bool
	// Claim logs the claim of a tag after the last entry. The writer calls it while no batch is in flight.
	Claim func(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error)
	// OnFull is called with the cause each time that space is refused, and with nil when there is space again.
	OnFull func(cause error)
}

// Timeouts are the time limits of a [Writer].
type Timeouts struct {
	Full     time.Duration // how long changes wait for space
	Append   time.Duration // how long a batch waits for a single server
	Quorum   time.Duration // how long changes wait for a quorum
	Election time.Duration // how long a replicated log may be unresponsive before its quorum counts as lost
}

// New returns a writer for the tag that was just claimed at the mark claim. The caller must call [Writer.Run].
func New(cfg Config, claim events.Mark) *Writer {
	w := &Writer{
		store:        cfg.Store,
		log:          cfg.Log,
		applier:      cfg.Applier,
		subject:      cfg.Subject,
		settings:     cfg.Settings,
		front:        cfg.Front,
		frontEnabled: cfg.FrontEnabled,
		claim:        cfg.Claim,
		onFull:       cfg.OnFull,
		disks:        cfg.Disks,
		load:         cfg.Load,
		expendable:   cfg.Expendable,
		logger:       cfg.Logger,
		latch:        cfg.Latch,
		tag:          claim.Position.Tag(),
		next:         1,
		end:          endState{mark: claim},
		now:          time.Now,
		spaceGate:    spaceGate{blocked: make(chan struct{}, 1)},
		gate:         quorumGate{timeouts: cfg.Timeouts, logger: cfg.Logger, replicated: cfg.Replicated},
		maxEntry:     events.MaxEntry,
		pending:      map[objectKey]events.Position{},
		kick:         make(chan struct{}, 1),
	}
	w.changed = sync.NewCond(&w.mu)
	w.SetFullTimeout(cfg.Timeouts.Full)
	return w
}

// SetFullTimeout replaces Timeouts.Full, also for the changes that are waiting already.
func (w *Writer) SetFullTimeout(d time.Duration) { w.fullTimeout.Store(int64(d)) }

// SetMaxEntry lowers the number of entries in a tag. It lets tests reach the end of one.
func (w *Writer) SetMaxEntry(n uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.maxEntry = n
}

// Inspect returns the current settings, the number of queued batches, and whether [Writer.Run] is publishing one.
func (w *Writer) Inspect() (s Settings, queued int, publishing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.settings, len(w.queue), w.publisher == publisherRun
}

// Configure applies new group commit settings. The other settings do not change.
func (w *Writer) Configure(s Settings) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.settings.FlushBytes = s.FlushBytes
	w.settings.FlushEntries = s.FlushEntries
	w.settings.FlushAge = s.FlushAge
	w.settings.WritethroughUntilFlush = s.WritethroughUntilFlush
	w.wake() // a delayed batch may be due now
}

// batchOverhead is the size of a message without its entries, in bytes.
const batchOverhead = 128

// Accepting reports whether the writer accepts changes, now or after a pause.
func (w *Writer) Accepting() bool { return w.Err() == nil }

// Err returns why the writer no longer accepts changes, or nil.
func (w *Writer) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

// Reject makes all further changes fail with err. [Writer.Run] continues.
func (w *Writer) Reject(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure == nil {
		w.failure = err
	}
	w.changed.Broadcast()
}

// Pause blocks new changes, and returns when all changes that already have a position are logged or have failed. Unless
// it returns an error, the caller then has exclusive use of the writer until it calls [Writer.Resume].
func (w *Writer) Pause() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.paused++
	w.wake() // send the batch that is being delayed
	busy := func() bool { return w.exclusive || len(w.queue) > 0 || w.publisher != publisherNone }
	for busy() && w.failure == nil {
		w.changed.Wait()
	}
	if w.failure != nil {
		w.paused--
		w.changed.Broadcast()
		return w.failure
	}
	w.exclusive = true
	return nil
}

// Resume ends a successful [Writer.Pause].
func (w *Writer) Resume() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.paused--
	w.exclusive = false
	w.changed.Broadcast()
	w.wake()
}

// Drain returns when every change that has a position is safe and applied, or has failed.
func (w *Writer) Drain(ctx context.Context) error {
	if err := w.Pause(); err != nil {
		return err
	}
	w.Resume()
	return w.applier.Drain(ctx)
}

// Settings configures group commit, the size of entries, and checkpoints. Whatever the settings, the changes that
// arrive while one message is in flight share the next one. Delaying a message beyond that helps only with logs whose
// cost is per message.
type Settings struct {
	// FlushBytes is the size at which a message is closed; 1 byte to 512 KiB.
	FlushBytes int
	// FlushEntries is the number of entries at which a delayed message is sent; 0 for no such limit.
	FlushEntries int
	// FlushAge is how long a message is delayed for more entries. With 0 it is sent as soon as none is in flight, or
	// after a [gatherer]'s wait. A message is never delayed if a caller waits for it to be safe.
	FlushAge time.Duration
	// WritethroughUntilFlush delays no message until a client has flushed once, because a client may never flush.
	WritethroughUntilFlush bool
	// MaxInFlight is how many messages may be in flight. It must be 1, on which fencing depends.
	MaxInFlight int
	// PayloadBytes is the most data in one entry; 512 bytes to 256 KiB. A longer write becomes several entries that are
	// applied together.
	PayloadBytes int
	// CheckpointAge (100 ms to 10 minutes) and CheckpointBytes (1 MiB or more) bound how much of the log is applied
	// without a checkpoint, and so how much a restart replays.
	CheckpointAge   time.Duration
	CheckpointBytes uint64
}

// Limits of the settings.
const (
	PayloadBytesMin = 512
	flushDelayMax   = api.FlushAgeMax

	CheckpointIntervalMin, checkpointIntervalMax = 100 * time.Millisecond, 10 * time.Minute
	checkpointBytesMin                           = 1 << 20
)

// DefaultSettings returns the settings of production.
func DefaultSettings() Settings {
	return Settings{
		FlushBytes: events.BatchBytesMax, WritethroughUntilFlush: true, MaxInFlight: 1, PayloadBytes: events.PayloadMax,
		CheckpointAge: applier.CheckpointInterval, CheckpointBytes: applier.CheckpointBytes,
	}
}

// Check returns an error with the code [fault.Usage] if a setting is out of range.
func (s Settings) Check() error {
	switch {
	case s.FlushBytes < 1 || s.FlushBytes > events.BatchBytesMax:
		return fault.New(fault.Usage, "a message of the journal is closed at 1 to %d bytes, not %d", events.BatchBytesMax, s.FlushBytes)
	case s.FlushEntries < 0:
		return fault.New(fault.Usage, "a message of the journal cannot be sent at %d entries", s.FlushEntries)
	case s.FlushAge < 0 || s.FlushAge > flushDelayMax:
		return fault.New(fault.Usage, "a message of the journal is held back up to %v, not %v", flushDelayMax, s.FlushAge)
	case s.MaxInFlight != 1:
		return fault.New(fault.Usage, "one message of a journal is under way at a time, not %d: what keeps a former primary out needs that", s.MaxInFlight)
	case s.PayloadBytes < PayloadBytesMin || s.PayloadBytes > events.PayloadMax:
		return fault.New(fault.Usage, "an entry of the journal carries %d to %d bytes, not %d", PayloadBytesMin, events.PayloadMax, s.PayloadBytes)
	case s.CheckpointAge < CheckpointIntervalMin || s.CheckpointAge > checkpointIntervalMax:
		return fault.New(fault.Usage, "a checkpoint is taken every %v to %v, not %v", CheckpointIntervalMin, checkpointIntervalMax, s.CheckpointAge)
	case s.CheckpointBytes < checkpointBytesMin:
		return fault.New(fault.Usage, "a checkpoint is taken every %d bytes of the journal or more, not %d", checkpointBytesMin, s.CheckpointBytes)
	}
	return nil
}

// delaysBatches reports whether messages are delayed for more entries.
func (s Settings) delaysBatches(flushed bool) bool {
	return s.FlushAge > 0 && (flushed || !s.WritethroughUntilFlush)
}

// due reports whether a delayed message is due, and otherwise the time until it is.
func (s Settings) due(entries, bytes int, age time.Duration) (bool, time.Duration) {
	enoughEntries := s.FlushEntries > 0 && entries >= s.FlushEntries
	if bytes >= s.FlushBytes || enoughEntries || age >= s.FlushAge {
		return true, 0
	}
	return false, s.FlushAge - age
}

// ApplierConfig returns the base configuration for the applier of a journal that has a writer.
func (s Settings) ApplierConfig(applied func(events.JournalMessage)) applier.Config {
	return applier.Config{Stage: true, CheckpointInterval: s.CheckpointAge, CheckpointBytes: s.CheckpointBytes, OnApplied: applied}
}
