package writer

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
	"tidemark/services/journal/internal/notify"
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
	// claim is Config.Claim.
	claim     func(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error)
	spaceGate spaceGate
	gate      quorumGate
	// onFull is Config.OnFull.
	onFull      func(why error)
	fullTimeout atomic.Int64 // a time.Duration; see SetFullTimeout
	// maxEntry is the highest entry number in a tag.
	maxEntry uint32

	mu sync.Mutex
	// queue contains the batches that wait to be published, oldest first. New entries go into the last one, unless cut is
	// set.
	queue []*openBatch
	cut   bool
	// tag and next are the position of the next entry. next may be maxEntry+1.
	tag  events.Tag
	next uint32
	// pending has the version of each object with a placed change that the store has not applied yet.
	pending map[objectKey]events.Position
	scratch []events.Position
	marker  flushMarker
	// deferred has the entries of LogLater, to be placed before the next entry.
	deferred  []events.Entry
	paused    int  // how many callers block new changes
	rewinding bool // rewind is freeing positions
	exclusive bool // a caller of Pause has the writer to itself
	publisher publisher
	failure   error
	changed   *sync.Cond // on mu; signals paused, exclusive, rewinding, publisher, queue and failure
	kick      chan struct{}

	// logged contains this writer's logged batches until they are applied, oldest first.
	logged  []sealedBatch
	buffers bufferPool

	end endState
}

// endState describes the end of the log. Only the current [publisher] uses it.
type endState struct {
	// mark is the end of the log, and inRun is set if it lies inside a run. fullSince is when the log became full, or
	// zero.
	mark      events.Mark
	inRun     bool
	fullSince time.Time
}

type objectKey struct {
	image events.ImageID
	index uint64
}

// openBatch is a future message: entries of one tag, or the claim of a tag.
type openBatch struct {
	tag         events.Tag
	claim       events.TagReason // set for a claim, which has no entries
	builder     *events.BatchBuilder
	sealed      sealedBatch
	completions []completion
	reserved    int             // bytes reserved with [applier.Applier.Room]
	growth      int             // bytes reserved with [applier.Applier.Grow]
	forced      bool            // send it as soon as no message is in flight
	opened      time.Time       // when the first entry arrived; set only if messages are delayed
	published   *events.Instant // if not nil, receives the message's time before the completions run
}

type completion struct {
	done func(error)
	safe bool // call done only when the entry is safe
	// isChange is set for a change of data, which may fail with an unknown outcome; see [Writer.failUndecided].
	isChange bool
}

// WriterConfig is what a [Writer] needs.
type WriterConfig struct {
	Store    *store.Store
	Log      *bus.Log
	Applier  *applier.Applier // of Log and Store; it must report each applied message to [Writer.Applied]
	Subject  string           // of the messages with entries
	Settings Settings
	Timeouts WriterTimeouts
	Logger   *slog.Logger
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

// WriterTimeouts are the time limits of a [Writer].
type WriterTimeouts struct {
	Full     time.Duration // how long changes wait for space
	Append   time.Duration // how long a batch waits for a single server
	Quorum   time.Duration // how long changes wait for a quorum
	Election time.Duration // how long a replicated log may be unresponsive before its quorum counts as lost
}

// NewWriter returns a writer for the tag that was just claimed at the mark claim. It logs nothing until [Writer.Run] runs.
func NewWriter(cfg WriterConfig, claim events.Mark) *Writer {
	w := &Writer{
		store: cfg.Store, log: cfg.Log, applier: cfg.Applier, subject: cfg.Subject, settings: cfg.Settings,
		front: cfg.Front, frontEnabled: cfg.FrontEnabled, claim: cfg.Claim, onFull: cfg.OnFull,
		tag: claim.Position.Tag(), end: endState{mark: claim}, next: 1,
		now:       time.Now,
		spaceGate: spaceGate{blocked: make(chan struct{}, 1)},
		gate:      quorumGate{timeouts: cfg.Timeouts, logger: cfg.Logger, replicated: cfg.Replicated},
		maxEntry:  events.MaxEntry,
		pending:   map[objectKey]events.Position{},
		kick:      make(chan struct{}, 1),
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
	w.settings.FlushBytes, w.settings.FlushEntries = s.FlushBytes, s.FlushEntries
	w.settings.FlushAge, w.settings.WritethroughUntilFlush = s.FlushAge, s.WritethroughUntilFlush
	w.wake() // a delayed batch may be due now
}

// Change is one data event on a range of an image. It becomes one entry.
type Change struct {
	Image  *store.Image
	Event  events.Event
	Offset uint64 // bytes
	Length uint64 // bytes, at least 1
	Bytes  int    // of data
	growth int    // see [Writer.growth]; set when the change is submitted
	Safe   bool   // complete only once it survives a power loss
	// Guard is set for the request of a gateway or a program.
	Guard Guard
}

// size returns an upper bound for the size of the change's entry, in bytes.
func (c *Change) size() int {
	_, count := store.Objects(c.Offset, c.Length, c.Image.ObjectSize())
	size := entryOverhead + c.Bytes + int(count)*versionBytes
	if c.Guard != nil {
		size += requestBytes
	}
	return size
}

// Submit places a change in the log, and returns as soon as it has a position. done is called once: when the change is
// logged (or flushed, if it is Safe), or has failed. done may run before Submit returns, and must not block.
func (w *Writer) Submit(ctx context.Context, c Change, done func(error)) {
	size := c.size()
	c.growth = w.growth(&c)
	if err := w.reserve(ctx, c.spaceClass(), size, c.growth, w.applier.Room); err != nil {
		done(err)
		return
	}
	switch direct, err := w.enqueue(&c, size, done); {
	case err != nil:
		w.unreserve(size, c.growth)
		done(err)
	case direct != nil:
		w.publishDirect(direct)
	}
}

// enqueue places a change. It returns the change's batch if the caller must publish it directly.
func (w *Writer) enqueue(c *Change, size int, done func(error)) (direct *openBatch, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.awaitUnpaused()
	goesDirect := w.mayGoDirect(size)
	if goesDirect {
		w.publisher = publisherSubmitter // so that placing it does not wake Run
	}
	if err = w.admit(c, 1); err == nil {
		w.placeChange(c, events.Part{}, size, completion{done: done, safe: c.Safe})
	}
	switch {
	case goesDirect && err == nil && len(w.queue) == 1 && w.queue[0].onlyChanges():
		direct, w.queue[0], w.queue = w.queue[0], nil, w.queue[:0]
	case goesDirect:
		w.endDirect()
	}
	return direct, err
}

// awaitUnpaused returns when the writer is not paused, or changes would be refused anyway. The caller holds w.mu.
func (w *Writer) awaitUnpaused() {
	for w.paused > 0 && w.failure == nil && w.gate.logRefusal() == nil {
		w.changed.Wait()
	}
}

// awaitRewound returns when no rewind is running, so that an entry placed now keeps its position. It ignores other
// pauses. The caller holds w.mu.
func (w *Writer) awaitRewound() {
	for w.rewinding && w.failure == nil {
		w.changed.Wait()
	}
}

// admit refuses a change that its image cannot take, and ensures that the given number of entries fit into one tag. The
// caller holds w.mu.
func (w *Writer) admit(c *Change, entries uint32) error {
	switch silent := w.gate.logRefusal(); {
	case w.failure != nil:
		return w.failure
	case silent != nil:
		return silent
	case w.Removed(c.Image):
		return fault.New(fault.NotFound, "the image was removed")
	case c.Image.Aside() != nil:
		return fault.New(fault.ReadOnly, "%w: %s", store.ErrAside, c.Image.Aside().Cause)
	case c.Image.ReadOnly():
		return errFeatureReadOnly
	case c.Offset+c.Length > c.Image.Size():
		return ErrBeyondEnd
	}
	if err := w.prepareTag(entries); err != nil || c.Guard == nil {
		return err
	}
	return c.Guard.Admit(events.At(w.tag, w.next), w.versionsAtEnd(c))
}

var (
	errFeatureReadOnly = fault.New(fault.ReadOnly, "the image has the feature %s", events.FeatureReadOnly)
	ErrBeyondEnd       = fault.New(fault.NoSpace, "the range ends beyond the image")
)

// versionsAtEnd returns the versions of a change's objects after all placed entries. The result is valid until the next
// call. The caller holds w.mu.
func (w *Writer) versionsAtEnd(c *Change) []events.Position {
	w.scratch = w.scratch[:0]
	first, count := store.Objects(c.Offset, c.Length, c.Image.ObjectSize())
	for index := first; index < first+count; index++ {
		version, isPending := w.pending[objectKey{c.Image.ID(), index}]
		if !isPending {
			version = c.Image.ObjectVersion(index)
		}
		w.scratch = append(w.scratch, version)
	}
	return w.scratch
}

// placeChange places a change, with the versions that its objects have just before it. The caller holds w.mu.
func (w *Writer) placeChange(c *Change, part events.Part, size int, done completion) {
	e, version := events.Entry{Part: part, Event: c.Event}, events.At(w.tag, w.next)
	if c.Guard == nil {
		e.Before = w.versionsAtEnd(c)
	} else {
		var assigned events.Position
		if e.Request, assigned, e.Before = c.Guard.Admitted(); assigned != version {
			e.Version, version = assigned, assigned
		}
	}
	first, _ := store.Objects(c.Offset, c.Length, c.Image.ObjectSize())
	for i := range e.Before {
		w.pending[objectKey{c.Image.ID(), first + uint64(i)}] = version
	}
	w.marker.changed, done.isChange = true, true
	w.place(e, size, done).growth += c.growth
}

func (w *Writer) Removed(image *store.Image) bool {
	now, ok := w.store.Image(image.ID())
	return !ok || now != image
}

// place appends an entry to the open batch, and returns the batch. The caller holds w.mu, and has called prepareTag.
func (w *Writer) place(e events.Entry, size int, c completion) *openBatch {
	var open *openBatch
	if n := len(w.queue); n > 0 && !w.cut {
		open = w.queue[n-1]
	}
	if open == nil || open.builder.Size()+size > events.BatchBytesMax || open.builder.Size() >= w.settings.FlushBytes {
		open = &openBatch{tag: w.tag, builder: events.NewBatchBuilder(w.buffers.get(batchOverhead + size))}
		if w.settings.FlushAge > 0 {
			open.opened = w.now()
		}
		w.queue = append(w.queue, open)
		w.cut = false
	}
	w.buffers.extend(open.builder, size)
	open.builder.Append(e)
	if c.done != nil {
		open.completions = append(open.completions, c)
	}
	open.forced = open.forced || c.safe
	open.reserved += size
	w.next++
	w.wake()
	return open
}

// wake makes Run check the queue. During direct publishing, endDirect does that instead. The caller holds w.mu.
func (w *Writer) wake() {
	if w.publisher != publisherSubmitter {
		notify.Send(w.kick)
	}
}
