package bus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// Fold keeps a state up to date with streams, and publishes decisions on the condition that the state they are based on
// is still current.
//
//	streams ─► Follow ─► Evolve ─► state ─► Known, CatchUp, Await, Changed
//	   ▲                             │
//	   └─── Commit ◄─── decide ◄─────┘
//
// The state and its lock belong to the caller, as with a [sync.Cond]. The methods take the lock themselves, and never
// hold it during I/O. Each stream has its own reader, so the state may hold an effect before its cause in another
// stream, until [Fold.CatchUp] returns.
type Fold struct {
	bus      *Bus
	cfg      FoldConfig
	known    chan struct{}
	setKnown func()
	// committing is a semaphore, held while a goroutine decides, publishes and waits for its facts: two at a time would
	// only overtake each other.
	committing chan struct{}

	mu      sync.Locker              // protects the state and what follows
	folded  map[string]uint64        // the last sequence, by stream
	changed map[string]chan struct{} // closed at the next change, by stream; only those with waiters
}

// FoldConfig sets how a fold handles failures, and its hooks. All fields are optional.
type FoldConfig struct {
	Recovery Recovery
	Pause    time.Duration // before a reader that failed starts again; zero is 250 ms
	Log      *slog.Logger  // nil is that of the bus
	// Quiet suppresses the logging of undecodable messages, except with [Source.Newest]. They are skipped either way: a
	// user with the right to publish must not be able to stop a service permanently.
	Quiet bool

	// The hooks are called without the lock.
	OnUnreadable func()                             // a message is undecodable; not called with Source.Newest
	OnOvertaken  func()                             // another writer was faster
	OnPublished  func(seq uint64, fact events.Fact) // a fact is durable, and perhaps not folded yet
}

// Recovery is what a fold does when a reader fails.
type Recovery int

const (
	// Resume continues where the reader stopped. The fold ends only at a gap that no snapshot covers, or if the start of
	// a stream cannot be looked up.
	Resume Recovery = iota
	// Skip never ends the fold, and is for a state that nothing depends on. It continues where the reader stopped, or at
	// the source's current start if that is later (never with From). So it stays at a gap until the start has passed it,
	// and skips the messages of a recreated stream up to the sequence that it had reached.
	Skip
	// Abort ends the fold, for a caller that starts over with a new state. If a stream has lost folded messages, CatchUp
	// and commits return [ErrRolledBack].
	Abort
)

// Source is a stream that is folded: from its newest snapshot or else its first message, unless one of From, Tail and
// Newest is set.
type Source struct {
	Stream string
	// Evolve adds a fact to the state. It runs under the lock. For a compacted stream it must handle
	// [events.StreamSnapshot], also with From.
	Evolve func(seq uint64, fact events.Fact)

	From uint64 // the sequence to start at
	Tail uint64 // how many of the last messages to start with
	// Newest is a subject filter: the newest fact of each matching subject is folded, then every new one, and the newest
	// again after a failure. That skips sequences, so CatchUp and the commits must not be used on the stream.
	Newest string
}

// AnyStream stands for every change of a fold's state, whatever its cause.
const AnyStream = ""

// NewFold returns a fold of a state that mu protects. It reads nothing before [Fold.Follow].
func NewFold(b *Bus, mu sync.Locker, cfg FoldConfig) *Fold {
	known := make(chan struct{})
	return &Fold{
		bus:        b,
		cfg:        cfg,
		known:      known,
		setKnown:   sync.OnceFunc(func() { close(known) }),
		committing: make(chan struct{}, 1),
		mu:         mu,
		folded:     map[string]uint64{},
		changed:    map[string]chan struct{}{},
	}
}

// Follow folds the sources until ctx ends, and then returns nil. It returns early with a reader's error if the
// configured [Recovery] does not cover it.
func (f *Fold) Follow(ctx context.Context, sources ...Source) error {
	var sourcesRead atomic.Int64
	group, inner := errgroup.WithContext(ctx)
	for _, source := range sources {
		// The state is known when the last reader has caught up.
		caughtUp := sync.OnceFunc(func() {
			if sourcesRead.Add(1) == int64(len(sources)) {
				f.setKnown()
			}
		})
		r := &foldReader{fold: f, source: source, log: cmp.Or(f.cfg.Log, f.bus.log), caughtUp: caughtUp}
		r.factReader = factReader{bus: f.bus, stream: source.Stream, decode: r.decodeOrCount, apply: r.evolve}
		group.Go(func() error { return r.run(inner) })
	}
	if err := group.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// Known waits until the state includes all that the sources held when Follow began, or returns ctx's error. It does not
// wait for a source that has From set.
func (f *Fold) Known(ctx context.Context) error {
	return wait.For(ctx, f.known)
}

// CatchUp returns when the state holds everything that the streams held at the call.
func (f *Fold) CatchUp(ctx context.Context, streams ...string) error {
	for _, stream := range streams {
		f.mu.Lock()
		folded := f.folded[stream]
		f.mu.Unlock()
		state, err := f.bus.State(ctx, stream)
		if err != nil {
			return err
		}
		if state.Last < folded && f.cfg.Recovery == Abort {
			return fmt.Errorf("stream %s ends at %d and was read to %d: %w", stream, state.Last, folded, ErrRolledBack)
		}
		if err := f.awaitSequence(ctx, stream, state.Last); err != nil {
			return err
		}
	}
	return nil
}

func (f *Fold) awaitSequence(ctx context.Context, stream string, seq uint64) error {
	return f.Await(ctx, stream, func() bool { return f.folded[stream] >= seq })
}

// Await returns when condition holds, or with ctx's error. condition runs under the lock: at once,
// and again when the stream, or [AnyStream], has changed the state.
func (f *Fold) Await(ctx context.Context, stream string, condition func() bool) error {
	for {
		f.mu.Lock()
		done := condition()
		changed := f.nextChange(stream)
		f.mu.Unlock()
		if done {
			return nil
		}
		if err := wait.For(ctx, changed); err != nil {
			return err
		}
	}
}

// Changed returns a channel that is closed at the next message of a stream, or of [AnyStream]. A caller that gets it
// before reading the state misses no change.
func (f *Fold) Changed(stream string) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nextChange(stream)
}

// Update runs change under the lock, for changes that come from no stream, and wakes the waiters on [AnyStream].
func (f *Fold) Update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	f.signal(AnyStream)
}

// advance adds the fact at sequence seq of a source stream to the state, records that the stream is folded up to seq,
// and wakes the waiters. A nil fact only moves the sequence.
func (f *Fold) advance(source Source, seq uint64, fact events.Fact) {
	f.Update(func() {
		if fact != nil {
			source.Evolve(seq, fact)
		}
		f.folded[source.Stream] = seq
		f.signal(source.Stream)
	})
}

// nextChange returns a channel that is closed when the stream next changes the state. The caller holds the lock.
func (f *Fold) nextChange(stream string) <-chan struct{} {
	if f.changed[stream] == nil {
		f.changed[stream] = make(chan struct{})
	}
	return f.changed[stream]
}

// signal wakes the goroutines that wait for a change from a stream. The caller holds the lock.
func (f *Fold) signal(stream string) {
	if changed := f.changed[stream]; changed != nil {
		close(changed)
		delete(f.changed, stream)
	}
}

// foldReader feeds a fold from one source.
type foldReader struct {
	factReader
	fold     *Fold
	source   Source
	log      *slog.Logger
	caughtUp func()
}

// run folds the source stream, and restarts the reader after a pause if it fails. It returns when ctx ends, or with an
// error after which the fold's [Recovery] does not restart the reader.
func (r *foldReader) run(ctx context.Context) error {
	for {
		err := r.read(ctx)
		if ctx.Err() != nil || !r.recovers(err) {
			return err
		}
		r.log.Warn("reading a stream again", "stream", r.source.Stream, "from", r.next, "error", err)
		if !wait.Sleep(ctx, cmp.Or(r.fold.cfg.Pause, readRetryDelay)) {
			return ctx.Err()
		}
	}
}

// recovers reports whether the fold's [Recovery] restarts the reader after err.
func (r *foldReader) recovers(err error) bool {
	if recovery := r.fold.cfg.Recovery; recovery != Resume {
		return recovery == Skip
	}
	if r.source.Newest != "" { // such a reader needs only the newest fact of each subject, so it can always start over
		return true
	}
	startKnown := r.next > 0 // zero: the reader failed while it looked up where the stream starts
	return startKnown && !errors.Is(err, ErrGap)
}

// read folds the source until ctx ends or the reader fails.
func (r *foldReader) read(ctx context.Context) error {
	f, source := r.fold, r.source
	if source.Newest != "" {
		return f.bus.Watch(ctx, source.Stream, source.Newest, r.caughtUp, func(seq uint64, fact events.Fact) error {
			f.advance(source, seq, fact)
			return nil
		})
	}
	// Seek at the first read. With Skip, also seek at each restart, in order to jump over messages that are gone.
	if r.next == 0 || f.cfg.Recovery == Skip {
		if err := r.seek(ctx); err != nil {
			return err
		}
	}
	return r.follow(ctx)
}

// seek moves the reader and the fold to where the source is configured to start: at the sequence From, at the last Tail
// messages, or else at the stream's newest snapshot or first message. A reader that is already past that point stays
// where it is.
func (r *foldReader) seek(ctx context.Context) error {
	from := r.source.From
	if from == 0 {
		state, err := r.bus.awaitState(ctx, r.stream)
		if err != nil {
			return err
		}
		if r.source.Tail == 0 && r.next < state.First {
			return r.start(ctx, state)
		}
		from = state.First
		r.end = state.Last
		if tail := r.source.Tail; tail > 0 && state.Last > tail {
			from = max(from, state.Last-tail+1)
		}
	}
	return r.advance(max(from, r.next)-1, nil)
}

// evolve adds the fact at sequence seq to the fold's state. It reports that the reader has caught up once seq reaches
// r.end, which was the stream's last sequence when reading began.
func (r *foldReader) evolve(seq uint64, fact events.Fact) error {
	r.fold.advance(r.source, seq, fact)
	if seq >= r.end {
		r.caughtUp()
	}
	return nil
}

// decodeOrCount returns a message's fact. For an undecodable message it calls OnUnreadable and returns nil.
func (r *foldReader) decodeOrCount(m Message) events.Fact {
	fact, err := events.Unmarshal(m.Data)
	if err == nil {
		return fact
	}
	if count := r.fold.cfg.OnUnreadable; count != nil {
		count()
	}
	if !r.fold.cfg.Quiet {
		r.log.Error("skipping an unreadable message", "stream", r.source.Stream, "sequence", m.Sequence, "error", err)
	}
	return nil
}

// Commit publishes the fact that decide derives from the state, on the condition that the state is current. It returns
// the fact's sequence once the fact is folded, so later reads of the state see it. It calls decide again if another
// writer was faster. decide runs under the lock; a nil fact publishes nothing and has the sequence 0. Errors are those
// of decide and of [Bus.Publish].
func (f *Fold) Commit(ctx context.Context, stream string, decide func() (events.Fact, error)) (uint64, error) {
	if err := f.beginCommit(ctx); err != nil {
		return 0, err
	}
	defer f.endCommit()
	return f.commit(ctx, stream, decide)
}

// Reconcile commits facts one at a time until decide returns nil. No other commit of this fold comes between them.
func (f *Fold) Reconcile(ctx context.Context, stream string, decide func() events.Fact) error {
	if err := f.beginCommit(ctx); err != nil {
		return err
	}
	defer f.endCommit()
	for {
		seq, err := f.commit(ctx, stream, func() (events.Fact, error) { return decide(), nil })
		if seq == 0 { // decide has returned nil, or the commit has failed
			return err
		}
	}
}

// commit publishes the fact that decide derives from the state, waits until the fact is folded, and returns its
// sequence. If another writer has published first, commit folds that writer's fact and calls decide again. It returns 0
// if decide returns no fact. The caller has called beginCommit.
func (f *Fold) commit(ctx context.Context, stream string, decide func() (events.Fact, error)) (uint64, error) {
	for {
		f.mu.Lock()
		fact, err := decide()
		last := f.folded[stream]
		f.mu.Unlock()
		if fact == nil || err != nil {
			return 0, err
		}
		seq, err := f.bus.PublishAfter(ctx, stream, last, fact) // the commit point
		if err == nil {
			f.reportPublished(seq, fact)
		} else if !f.reportOvertaken(err) {
			return 0, err
		}
		// The message after last is this fact, or that of the faster writer.
		if err := f.readBack(ctx, stream, last+1); err != nil {
			return 0, err
		}
		if seq > 0 { // zero: another writer was faster, so decide again
			return seq, nil
		}
	}
}

// Batch is a list of facts for one stream that are in flight together and synced once.
type Batch struct {
	Stream string
	Facts  []events.Fact
	// Done is called, without the lock, with the number of leading facts that are durable. err belongs to the next fact,
	// and is [ErrOvertaken] if another writer was faster. Done is not called for a batch that was not sent, or was in
	// flight when the context ended.
	Done func(stored int, err error)
}

// CommitAll publishes the batches of facts that decide derives from the state, at most one per stream. decide runs
// once, under the lock. A batch is stored only as far as no other writer has published to its stream first.
//
// After each batch, CommitAll folds the facts that were stored, and the message of a writer that was faster. So the
// caller can decide again as soon as CommitAll returns. A batch's failure is reported only to its Done. When CommitAll
// returns an error, a batch whose Done was not called may be stored, in part or whole.
func (f *Fold) CommitAll(ctx context.Context, decide func() ([]Batch, error)) error {
	if err := f.beginCommit(ctx); err != nil {
		return err
	}
	defer f.endCommit()
	f.mu.Lock()
	batches, err := decide()
	folded := maps.Clone(f.folded)
	f.mu.Unlock()
	if err != nil {
		return err
	}

	for _, batch := range batches {
		seq := folded[batch.Stream]
		stored, err := f.bus.PublishAll(ctx, batch.Stream, seq, batch.Facts) // the commit point
		for _, fact := range batch.Facts[:stored] {
			seq++
			f.reportPublished(seq, fact)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if f.reportOvertaken(err) {
			seq++ // fold the faster writer's message too
		}
		batch.Done(stored, err)
		if err := f.readBack(ctx, batch.Stream, seq); err != nil {
			return err
		}
	}
	return nil
}

// beginCommit waits until no other commit of this fold is in progress. If it returns nil, the caller must call
// endCommit.
func (f *Fold) beginCommit(ctx context.Context) error {
	select {
	case f.committing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (f *Fold) endCommit() { <-f.committing }

// readBack waits, after a publish, until the fold has read a stream up to seq. seq is the published message, or the
// message of a faster writer if the publish was refused.
//
// A stream that has lost messages refuses a publish with the same error as a stream to which another writer has added,
// and then seq may never arrive. Only the stream's end tells the two cases apart. So a fold that must abort on such a
// loss calls CatchUp, which reads the end.
func (f *Fold) readBack(ctx context.Context, stream string, seq uint64) error {
	if f.cfg.Recovery == Abort {
		return f.CatchUp(ctx, stream)
	}
	return f.awaitSequence(ctx, stream, seq)
}

func (f *Fold) reportPublished(seq uint64, fact events.Fact) {
	if f.cfg.OnPublished != nil {
		f.cfg.OnPublished(seq, fact)
	}
}

// reportOvertaken returns whether err is [ErrOvertaken], and calls the OnOvertaken hook if so.
func (f *Fold) reportOvertaken(err error) bool {
	overtaken := errors.Is(err, ErrOvertaken)
	if overtaken && f.cfg.OnOvertaken != nil {
		f.cfg.OnOvertaken()
	}
	return overtaken
}
