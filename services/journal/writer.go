package journal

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
	// entryOverhead is at least what an entry takes besides data and versions, in bytes.
	entryOverhead = 64
	versionBytes  = 9
	// requestBytes is what one takes besides that a client has numbered.
	requestBytes = 32
)

// writer gives every change of a directory its place in the log. Changes that arrive
// while one message is under way gather in the next.
type writer struct {
	replica      *store.Store
	log          *bus.Log
	front        *frontlog.Log // nil for the journal of local images
	frontEnabled func() bool
	tail         *applier.Applier
	subject      string
	settings     Settings
	now          func() time.Time
	// claim logs a tag behind the last entry, in the writer's own turn.
	claim  func(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error)
	intake intake
	gate   gate
	// full is told why there is no room, each time that it is refused, and nil when there is
	// some again.
	full     func(why error)
	fullTime atomic.Int64 // a duration, which tests shorten while changes wait
	// maxEntry is the last entry of a tag.
	maxEntry uint32

	mu sync.Mutex
	// queue holds the batches that are not sealed yet, oldest first; entries go into
	// the last one, unless cut says that a new one is to begin.
	queue []*openBatch
	cut   bool
	// tag and next are where the next entry goes; next may be one behind maxEntry.
	tag  events.Tag
	next uint32
	// pending holds the version of each object that has a logged or queued change
	// which the replica does not have yet.
	pending map[objectKey]events.Position
	scratch []events.Position
	marker  marker
	// owed is to be placed before the next entry.
	owed    []events.Entry
	paused  int  // how many want changes to wait
	rewinds bool // positions are being made free again
	held    bool // one has the directory to itself
	turn    turn
	failure error
	changed *sync.Cond // of mu: paused, held, rewinds, turn, queue or failure
	kick    chan struct{}

	// logged holds this writer's logged batches until they are applied, oldest first.
	logged  []sealedBatch
	buffers buffers

	end ending
}

// ending is what only [writer.run] uses, or who has its turn.
type ending struct {
	// mark is the end of the log, within says that this lies inside a change of several
	// entries, and refusing since when the log has been full, zero while it is not.
	mark     events.Mark
	within   bool
	refusing time.Time
}

type objectKey struct {
	image events.ImageID
	index uint64
}

// openBatch is a message to be: entries of one tag, or the claim of a tag.
type openBatch struct {
	tag         events.Tag
	claim       events.TagReason // of a claim, which has no entries
	builder     *events.BatchBuilder
	sealed      sealedBatch
	completions []completion
	reserved    int             // bytes promised by the tail's Room
	grows       int             // and those that it was told of by Grow
	forced      bool            // goes out as soon as nothing is under way
	opened      time.Time       // when the first entry came, where messages are held back
	published   *events.Instant // set to the message's time before its changes complete; may be nil
}

type completion struct {
	done func(error)
	safe bool // done waits until the change is safe
	// ofChange says that done may be told of an outcome that is not known; see [writer.answerUndecided].
	ofChange bool
}

// writerConfig is what a [Writer] needs.
type writerConfig struct {
	Store    *store.Store
	Log      *bus.Log
	Applier  *applier.Applier // of Log and Store; it must report each applied message to [Writer.Applied]
	Subject  string           // of the messages with entries
	Settings Settings
	Timeouts writerTimeouts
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

// writerTimeouts are the time limits of a [Writer].
type writerTimeouts struct {
	Full     time.Duration // how long changes wait for space
	Append   time.Duration // how long a batch waits for a single server
	Quorum   time.Duration // how long changes wait for a quorum
	Election time.Duration // how long a replicated log may be unresponsive before its quorum counts as lost
}

// newWriter returns a writer for the tag that was just claimed at the mark claim. It logs nothing until [Writer.Run] runs.
func newWriter(cfg writerConfig, claim events.Mark) *writer {
	w := &writer{
		replica: cfg.Store, log: cfg.Log, tail: cfg.Applier, subject: cfg.Subject, settings: cfg.Settings,
		front: cfg.Front, frontEnabled: cfg.FrontEnabled, claim: cfg.Claim, full: cfg.OnFull,
		tag: claim.Position.Tag(), end: ending{mark: claim}, next: 1,
		now:      time.Now,
		intake:   intake{kept: make(chan struct{}, 1)},
		gate:     gate{timeouts: cfg.Timeouts, logger: cfg.Logger, replicated: cfg.Replicated},
		maxEntry: events.MaxEntry,
		pending:  map[objectKey]events.Position{},
		kick:     make(chan struct{}, 1),
	}
	w.changed = sync.NewCond(&w.mu)
	w.SetFullTimeout(cfg.Timeouts.Full)
	return w
}

// SetFullTimeout replaces Timeouts.Full, also for the changes that are waiting already.
func (w *writer) SetFullTimeout(d time.Duration) { w.fullTime.Store(int64(d)) }

// SetMaxEntry lowers the number of entries in a tag. It lets tests reach the end of one.
func (w *writer) SetMaxEntry(n uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.maxEntry = n
}

// Inspect returns the current settings, the number of queued batches, and whether [Writer.Run] is publishing one.
func (w *writer) Inspect() (s Settings, queued int, publishing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.settings, len(w.queue), w.turn == runner
}

// configure has messages gather changes as is set from now on; what one entry carries stays.
func (w *writer) configure(s Settings) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.settings.FlushBytes, w.settings.FlushEntries = s.FlushBytes, s.FlushEntries
	w.settings.FlushAge, w.settings.WritethroughUntilFlush = s.FlushAge, s.WritethroughUntilFlush
	w.wake() // one that is held back may be due
}

// change is one event on a range of an image, ready for the log.
type change struct {
	image  *store.Image
	event  events.Event
	offset uint64 // bytes
	length uint64 // bytes, at least 1
	bytes  int    // of data
	grows  int    // bytes that files may grow by beside those; known once it is submitted
	safe   bool   // complete only when safe
	// placement is set for the request of a gateway or a program.
	placement Guard
}

// size returns at least what a change takes in the log, in bytes.
func (c *change) size() int {
	_, count := store.Objects(c.offset, c.length, c.image.ObjectSize())
	size := entryOverhead + c.bytes + int(count)*versionBytes
	if c.placement != nil {
		size += requestBytes
	}
	return size
}

// submit gives a change its place in the log. It returns as soon as it has one; done
// is called once when the change is logged (or safe, where that was asked), or has failed.
func (w *writer) submit(ctx context.Context, c change, done func(error)) {
	size := c.size()
	c.grows = w.growth(&c)
	if err := w.letIn(ctx, c.use(), size, c.grows, w.tail.Room); err != nil {
		done(err)
		return
	}
	switch direct, err := w.enqueue(&c, size, done); {
	case err != nil:
		w.giveBack(size, c.grows)
		done(err)
	case direct != nil:
		w.publishDirect(direct)
	}
}

// enqueue places a change, and returns its batch if the caller is to publish that.
func (w *writer) enqueue(c *change, size int, done func(error)) (direct *openBatch, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.awaitIntake()
	goesDirect := w.mayGoDirect(size)
	if goesDirect {
		w.turn = submitter // so that placing it wakes nobody
	}
	if err = w.admit(c, 1); err == nil {
		w.record(c, events.Part{}, size, completion{done: done, safe: c.safe})
	}
	switch {
	case goesDirect && err == nil && len(w.queue) == 1 && w.queue[0].onlyChanges():
		direct, w.queue[0], w.queue = w.queue[0], nil, w.queue[:0]
	case goesDirect:
		w.endDirect()
	}
	return direct, err
}

// awaitIntake returns when changes are taken, or none any more. It is called under the lock.
func (w *writer) awaitIntake() {
	for w.paused > 0 && w.failure == nil && w.gate.logRefusal() == nil {
		w.changed.Wait()
	}
}

// awaitRewound returns when an entry placed now keeps its position, whoever has paused
// the writer. It is called under the lock.
func (w *writer) awaitRewound() {
	for w.rewinds && w.failure == nil {
		w.changed.Wait()
	}
}

// admit refuses a change that its image cannot take, and makes sure that entries have a
// place in one tag. It is called under the lock.
func (w *writer) admit(c *change, entries uint32) error {
	switch silent := w.gate.logRefusal(); {
	case w.failure != nil:
		return w.failure
	case silent != nil:
		return silent
	case w.gone(c.image):
		return fault.New(fault.NotFound, "the image was removed")
	case c.image.Aside() != nil:
		return fault.New(fault.ReadOnly, "%w: %s", store.ErrAside, c.image.Aside().Cause)
	case c.image.ReadOnly():
		return errFeatureReadOnly
	case c.offset+c.length > c.image.Size():
		return errBeyond
	}
	if err := w.begin(entries); err != nil || c.placement == nil {
		return err
	}
	return c.placement.Admit(events.At(w.tag, w.next), w.versionsAtEnd(c))
}

var (
	errFeatureReadOnly = fault.New(fault.ReadOnly, "the image has the feature %s", events.FeatureReadOnly)
	errBeyond          = fault.New(fault.NoSpace, "the range ends beyond the image")
)

// versionsAtEnd returns the versions that a change's objects have behind all that was placed. It is called under the
// lock, and the result is valid until the next call.
func (w *writer) versionsAtEnd(c *change) []events.Position {
	w.scratch = w.scratch[:0]
	first, count := store.Objects(c.offset, c.length, c.image.ObjectSize())
	for index := first; index < first+count; index++ {
		version, isPending := w.pending[objectKey{c.image.ID(), index}]
		if !isPending {
			version = c.image.ObjectVersion(index)
		}
		w.scratch = append(w.scratch, version)
	}
	return w.scratch
}

// record places a change with the versions that its objects have at its place. It is
// called under the lock.
func (w *writer) record(c *change, part events.Part, size int, done completion) {
	e, version := events.Entry{Part: part, Event: c.event}, events.At(w.tag, w.next)
	if c.placement == nil {
		e.Before = w.versionsAtEnd(c)
	} else {
		var assigned events.Position
		if e.Request, assigned, e.Before = c.placement.Admitted(); assigned != version {
			e.Version, version = assigned, assigned
		}
	}
	first, _ := store.Objects(c.offset, c.length, c.image.ObjectSize())
	for i := range e.Before {
		w.pending[objectKey{c.image.ID(), first + uint64(i)}] = version
	}
	w.marker.changed, done.ofChange = true, true
	w.place(e, size, done).grows += c.grows
}

func (w *writer) gone(image *store.Image) bool {
	now, ok := w.replica.Image(image.ID())
	return !ok || now != image
}

// place puts an entry into the open batch, and returns that. It is called under the
// lock, after begin.
func (w *writer) place(e events.Entry, size int, c completion) *openBatch {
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

// wake makes run look at the queue, once it has the turn. It is called under the lock.
func (w *writer) wake() {
	if w.turn != submitter {
		notify.Send(w.kick)
	}
}
