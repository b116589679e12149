package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// FullRetryInterval is the time between attempts while the log or a disk is full.
const FullRetryInterval = 200 * time.Millisecond

// Run publishes batches until ctx has ended and the queue is empty, or an append fails. Later changes get [ErrClosed]
// or the append's error. A full log only fails the unlogged changes; see [Writer.rewind].
func (w *Writer) Run(ctx context.Context) error {
	later := time.NewTimer(time.Hour)
	defer later.Stop()
	for {
		b, delay := w.nextBatch()
		if b != nil {
			err := w.publish(ctx, b)
			if errors.Is(err, bus.ErrFull) {
				if ctx.Err() != nil { // none of these changes was acknowledged, so the directory still closes cleanly
					w.fail(err, b)
					return ctx.Err()
				}
				err = w.rewind(ctx, err, b)
				b = nil // rewind has failed its changes already
			}
			if err != nil {
				w.fail(err, b)
				return err
			}
			continue
		}

		var due <-chan time.Time
		if delay >= 0 {
			later.Reset(delay)
			due = later.C
		}
		select {
		case <-w.kick:
		case <-due:
		case <-ctx.Done():
			if w.stop() {
				return nil
			}
		}
	}
}

// nextBatch dequeues the oldest batch if it is due. Otherwise it returns the time until one may be, or a negative
// duration if Run has to wait for a kick.
func (w *Writer) nextBatch() (*openBatch, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.publisher == publisherSubmitter {
		w.changed.Wait()
	}
	delay := time.Duration(-1)
	if len(w.queue) == 0 {
		delay = w.placeOverdue()
	}
	if len(w.queue) > 0 {
		var due bool
		due, delay = w.due()
		if due {
			b := w.queue[0]
			w.queue[0] = nil
			w.queue = w.queue[1:]
			w.publisher = publisherRun
			w.gather.cancel()
			return b, 0
		}
	}
	w.publisher = publisherNone
	w.changed.Broadcast()
	return nil, delay
}

// due reports whether the oldest batch is due, and otherwise the time until it is. The caller holds w.mu.
func (w *Writer) due() (bool, time.Duration) {
	b := w.queue[0]
	mayWait := !b.forced && len(w.queue) == 1 && w.paused <= 0 && w.failure == nil
	switch {
	case !mayWait:
		return true, 0
	case w.settings.delaysBatches(w.marker.flushed):
		return w.settings.due(b.builder.Count(), b.builder.Size(), w.now().Sub(b.opened))
	}
	delay := w.gatherDelay(b)
	return delay == 0, delay
}

// ErrClosed is the error of requests that arrive after the directory has begun to close.
var ErrClosed = fault.New(fault.NotReady, "the directory is closing")

// stop rejects further changes, and reports whether none is left to publish.
func (w *Writer) stop() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure == nil {
		w.failure = ErrClosed
	}
	w.changed.Broadcast()
	return len(w.queue) == 0 && w.publisher != publisherSubmitter
}

// publish appends a batch and completes its changes. Once the append has returned, the writes are logged: they survive
// the death of this process.
func (w *Writer) publish(ctx context.Context, b *openBatch) error {
	if b.claim != "" {
		return w.publishClaim(ctx, b)
	}
	if err := w.seal(b); err != nil {
		return err
	}
	began := w.now()
	err := w.retryWhileFull(ctx, func() error {
		seq, err := w.append(ctx, b, b.sealed.buffer, w.applier.LastSequence())
		if err == nil {
			w.handToApplier(b.sealed, seq)
		}
		return err
	})
	if err != nil {
		return err
	}
	if b.published != nil {
		*b.published = b.sealed.batch.End.Time
	}
	if w.gate.replicated {
		w.expectAnswered(b, began)
	}
	w.complete(b)
	return nil
}

// sealedBatch is a decoded batch, and the message buffer that it points into.
type sealedBatch struct {
	batch  *events.Batch
	buffer []byte
}

// seal encodes the batch that is next in the log. A second call reuses the message.
func (w *Writer) seal(b *openBatch) (err error) {
	if b.sealed.buffer == nil {
		safe := w.applier.Marks().Safe.Position
		msg, _ := b.builder.Seal(b.tag, w.end.mark, safe, events.InstantOf(w.now()))
		b.sealed.buffer = w.buffers.fit(msg)
	}
	if b.sealed.batch, err = events.DecodeSealed(b.sealed.buffer); err != nil {
		return fmt.Errorf("batch that was just sealed: %w", err)
	}
	return b.checkPositions(w.end.mark)
}

// checkPositions refuses a sealed batch that does not continue the log's end at the positions of its placed entries.
// Later changes and clients already use those positions as versions.
func (b *openBatch) checkPositions(end events.Mark) error {
	switch first := b.sealed.batch.Position(0); {
	case first != b.first:
		return fault.New(fault.Internal, "broken invariant: the entry placed at %v would be logged at %v", b.first, first)
	case !b.sealed.batch.Follows(end):
		return fault.New(fault.Internal, "broken invariant: the batch at %v does not continue the log's end, %v", first, end.Position)
	}
	return nil
}

// handToApplier advances the log's end, and passes a logged message to the applier.
func (w *Writer) handToApplier(s sealedBatch, seq uint64) {
	w.end.mark = s.batch.End
	w.end.inRun = s.batch.Open()
	w.mu.Lock()
	w.logged = append(w.logged, s)
	w.mu.Unlock()
	w.applier.Logged(s.batch, seq, cap(s.buffer))
}

// publishClaim appends the claim of the tag that the next batches belong to.
func (w *Writer) publishClaim(ctx context.Context, b *openBatch) error {
	err := w.retryWhileFull(ctx, func() error {
		ctx, stored := w.appendContext(ctx, b)
		defer stored()
		if err := w.drainFront(ctx); err != nil {
			return err
		}
		mark, err := w.claim(ctx, b.tag, b.claim)
		if err == nil {
			w.end.mark = mark
			w.end.inRun = false
		}
		return err
	})
	if err != nil {
		return err
	}
	w.complete(b)
	return nil
}

// complete acknowledges a logged batch, without blocking. The callback of a FUA write runs once it is flushed, and that
// of an operation once it is safe.
func (w *Writer) complete(b *openBatch) {
	w.unreserve(b.reserved, b.growth)
	w.decide(b)
	var durable []func(error)
	for _, c := range b.completions {
		if c.durable {
			durable = append(durable, c.done)
		} else {
			c.done(nil)
		}
	}
	if durable == nil {
		return
	}
	whenDurable := w.applier.WhenSafe
	if b.onlyChanges() {
		whenDurable = w.WhenFlushed
	}
	whenDurable(func(err error) {
		for _, done := range durable {
			done(err)
		}
	})
}

// retryWhileFull retries store while the log is full. All messages share one deadline, Timeouts.Full after the log
// became full. Past that, each message fails at its first refusal, until one succeeds.
func (w *Writer) retryWhileFull(ctx context.Context, store func() error) error {
	for {
		err := store()
		if !errors.Is(err, bus.ErrFull) {
			if err == nil && !w.end.fullSince.IsZero() {
				w.end.fullSince = time.Time{}
				w.onFull(nil)
			}
			return err
		}
		if w.end.fullSince.IsZero() {
			w.end.fullSince = w.now()
		}
		w.onFull(err)
		if w.now().Sub(w.end.fullSince) >= time.Duration(w.fullTimeout.Load()) {
			return fault.New(fault.NoSpace, "the journal is full: %w", err)
		}
		if !wait.Sleep(ctx, FullRetryInterval) {
			return fault.New(fault.NoSpace, "the journal is full: %w", err)
		}
	}
}

// append stores a batch's message, on condition that last is the log's last sequence.
func (w *Writer) append(ctx context.Context, b *openBatch, msg []byte, last uint64) (uint64, error) {
	if err := w.log.CheckSpace(diskspace.Admitted, 0); err != nil {
		return 0, err
	}
	ctx, stored := w.appendContext(ctx, b)
	defer stored()
	if w.usesFront() && b.onlyChanges() {
		return w.front.Append(ctx, w.subject, msg, last, b.builder.Count())
	}
	if err := w.drainFront(ctx); err != nil {
		return 0, err
	}
	return w.log.Append(ctx, w.subject, msg, last)
}

// Applied drops the pending versions that the store now has, and recycles the batch's buffer. The applier calls it in
// log order. w is nil during the replay that precedes the first claim.
func (w *Writer) Applied(m events.JournalMessage) {
	b, ok := m.(*events.Batch)
	if !ok || w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, e := range b.Entries {
		version := cmp.Or(e.Version, b.Position(i)) // only a replayed request has a version other than its position
		w.dropPending(version, e)
	}
	if len(w.logged) == 0 || w.logged[0].batch != b {
		return // not our batch: the log ended inside a run, which our claim made void
	}
	buf := w.logged[0].buffer
	w.logged[0] = sealedBatch{}
	w.logged = w.logged[1:]
	if testing.Testing() { // it hashes every write once more
		w.checkUnchanged(b, buf)
	}
	w.buffers.put(buf)
}

// checkUnchanged reports a message whose buffer has changed since it was sealed. The store has read that buffer, so this
// copy would differ from the journal and from every other copy, with valid checksums.
func (w *Writer) checkUnchanged(b *events.Batch, buffer []byte) {
	if now, err := events.DecodeBatch(buffer); err != nil || !now.End.Same(b.End) {
		w.logger.Error("broken invariant: a message has changed before it was applied", "position", b.End.Position.String())
	}
}

// dropPending removes an applied entry's versions from pending, unless they were replaced. The caller holds w.mu.
func (w *Writer) dropPending(version events.Position, e events.Entry) {
	image, offset, length, ok := events.Range(e.Event)
	if !ok {
		return
	}
	img, ok := w.store.Image(image)
	if !ok {
		return
	}
	first, count := store.Objects(offset, length, img.ObjectSize())
	for index := first; index < first+count; index++ {
		key := objectKey{image, index}
		if w.pending[key] == version {
			delete(w.pending, key)
		}
	}
}

func (w *Writer) usesFront() bool { return w.front != nil && w.frontEnabled() }

// drainFront must precede every append that bypasses the front log, so that the order of the log is preserved.
func (w *Writer) drainFront(ctx context.Context) error {
	if w.front == nil {
		return nil
	}
	return w.front.Drain(ctx)
}

// onlyChanges reports whether a batch contains only changes of data. Only such a batch may use the front log: an
// operation's entry must not be acknowledged before it is in the journal.
func (b *openBatch) onlyChanges() bool {
	if b.claim != "" || b.published != nil {
		return false
	}
	return !slices.ContainsFunc(b.completions, func(c completion) bool { return !c.isChange })
}

// WhenFlushed calls done once every acknowledged change survives a power loss.
func (w *Writer) WhenFlushed(done func(error)) {
	if w.usesFront() {
		w.front.WhenFlushed(w.applier.LastSequence(), done)
	} else {
		w.applier.WhenSafe(done)
	}
}

// Unapplied reports whether a mark is the end of a message that is logged but not yet applied.
func (w *Writer) Unapplied(mark events.Mark) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.logged, func(b sealedBatch) bool { return b.batch.Ends().Same(mark) })
}

// Direct publishing. A client that waits for each write would spend most of its time on goroutine wake-ups. So while
// the writer is idle, the submitter itself publishes a change that the front log can acknowledge at once.

// publisher identifies the goroutine that has taken a batch from the queue and not yet logged it.
type publisher uint8

const (
	publisherNone publisher = iota
	publisherRun            // [Writer.Run]
	publisherSubmitter
)

// mayPublishDirect reports whether to try direct publishing for the next change. The caller holds w.mu.
func (w *Writer) mayPublishDirect(size int) bool {
	idle := w.publisher == publisherNone && len(w.queue) == 0 && w.end.fullSince.IsZero()
	if !idle || w.settings.delaysBatches(w.marker.flushed) {
		return false
	}
	return w.usesFront() && w.front.AnswersAtOnce(batchOverhead+size)
}

// endDirect hands publishing back to Run. The caller holds w.mu.
func (w *Writer) endDirect() {
	w.publisher = publisherNone
	w.changed.Broadcast()
	if len(w.queue) > 0 || len(w.deferred) > 0 {
		w.wake()
	}
}

// publishDirect is a publish that never blocks. If the front log does not take the batch at once, it goes back to the
// head of the queue for Run.
func (w *Writer) publishDirect(b *openBatch) {
	last := w.applier.LastSequence()
	answered := w.seal(b) == nil && w.front.Answer(w.subject, b.sealed.buffer, last, b.builder.Count())
	if answered {
		w.handToApplier(b.sealed, last+1)
	}
	w.mu.Lock()
	if !answered {
		if len(w.queue) == 0 {
			w.cut = true // b will be the last batch, and must take no more entries once it is sealed
		}
		w.queue = append([]*openBatch{b}, w.queue...)
		b.forced = true
	}
	w.endDirect()
	w.mu.Unlock()
	if answered {
		w.complete(b)
		w.front.ExpectFlush()
	}
}

// rewind fails the changes that a full log did not accept, and frees their positions, which no client has seen. The
// writer then continues from the log's end. Parts of a run that were already logged become void as soon as another
// entry follows them.
func (w *Writer) rewind(ctx context.Context, err error, inFlight *openBatch) error {
	w.mu.Lock()
	w.paused++
	w.rewinding = true
	lost := append([]*openBatch{inFlight}, w.queue...)
	w.queue = nil
	w.mu.Unlock()

	w.undecided.drop(w.end.unseen)
	w.end.unseen = 0
	for _, b := range lost {
		w.undecided.drop(b.undecided)
	}
	w.failBatches(err, lost)

	// Once all logged entries are applied, the store has the version of every object.
	err = w.applier.Drain(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.pending)
	w.tag = w.end.mark.Position.Tag()
	w.next = w.end.mark.Position.Entry() + 1
	w.cut = true
	// A run's parts reserve memory until an entry follows, which may be waiting for that memory.
	if w.end.inRun && len(w.deferred) == 0 {
		w.deferred = append(w.deferred, events.Entry{Event: events.Flushed{}})
	}
	w.deferredUntil = w.now().Add(deferredRetryDelay)
	w.paused--
	w.rewinding = false
	w.changed.Broadcast()
	return err
}

// failBatches releases the reservations of unlogged batches, and fails their changes.
func (w *Writer) failBatches(err error, lost []*openBatch) {
	for _, b := range lost {
		w.unreserve(b.reserved, b.growth)
		for _, c := range b.completions {
			c.done(err)
		}
	}
}

// fail rejects all further changes and fails the unlogged ones. inFlight is the batch that was being published, or nil.
func (w *Writer) fail(err error, inFlight *openBatch) {
	w.mu.Lock()
	w.failure = err
	lost := w.queue
	if inFlight != nil {
		lost = append([]*openBatch{inFlight}, lost...)
	}
	w.queue = nil
	w.publisher = publisherNone
	w.changed.Broadcast()
	w.mu.Unlock()
	w.undecided.fail(err)
	w.failBatches(err, lost)
}
