package writer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// FullRetryInterval is the time between attempts while the log or a disk is full.
const FullRetryInterval = 200 * time.Millisecond

// Run publishes batches until ctx has ended and the queue is empty, or until an append fails. Changes that are
// submitted afterwards get [ErrClosed] or the append's error. A full journal does not end Run. It only fails the
// changes that are not logged yet; see [Writer.rewind].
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

// nextBatch takes the oldest batch from the queue if it is due to be appended. Otherwise it returns nil and the time
// until a batch may be due, or a negative duration if [Writer.Run] must wait until it is woken. It first waits while a
// submitting goroutine is publishing a batch itself.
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
	w.FinishLogged()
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
	pieces [][]byte // those that it was joined from, which the store reads too
}

// seal finishes the message of the batch that is next in the journal, and stores the message and its decoded form in
// b.sealed. It fails if the batch does not continue the journal's end. A second call reuses the message.
func (w *Writer) seal(b *openBatch) (err error) {
	if b.sealed.buffer == nil {
		safe := w.applier.Safe()
		msg, _ := b.builder.Seal(b.tag, w.end.mark, safe, events.InstantOf(w.now()))
		b.sealed.buffer = w.buffers.fit(msg)
	}
	if b.sealed.batch, err = events.DecodeSealed(b.sealed.buffer); err != nil {
		return fmt.Errorf("batch that was just sealed: %w", err)
	}
	return b.checkPositions(w.end.mark)
}

// checkPositions verifies that an encoded batch continues the journal at end, and that its entries will be logged at
// the positions that they were given when they were queued. Later changes and clients already use those positions as
// versions.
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
	w.logged.add(s)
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

// complete calls the callbacks of a logged batch's entries, and releases the batch's reservations. It does not block. A
// callback that asks for durability, such as that of a FUA write or an operation, runs later, once the batch would
// survive a power loss. For a batch with only changes of data, the front log may provide that before the journal is
// synced.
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

// retryWhileFull calls store, which appends a message, and repeats it while the journal is full. All messages share one
// deadline, Timeouts.Full after the journal became full. After that deadline, each message fails at its first refusal,
// until some append succeeds again.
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

// append appends msg, the message of the batch b, to the journal, and returns its sequence. It fails unless the journal
// still ends at the sequence last.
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
		w.front.WhenFlushed(w.lastSequence(), done)
	} else {
		w.applier.WhenSafe(done)
	}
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

// mayPublishDirect reports whether the goroutine that submits a change of the given size should publish the change
// itself, which saves waking [Writer.Run]. It should if the writer is idle, messages are not being delayed, and the
// front log, a local file of recent writes, can acknowledge the change at once. The caller holds w.mu.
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

// publishDirect publishes a batch from the goroutine that has submitted its change, without blocking. It offers the
// batch to the front log, a local file of recent writes, and acknowledges the change if the front log takes it at once.
// Otherwise the batch goes back to the head of the queue, for [Writer.Run] to append.
func (w *Writer) publishDirect(b *openBatch) {
	answer := w.answerWhole
	if w.end.steady.count(w.now()) && b.growth == 0 { // growth is not accounted for between a piece and its message
		answer = w.answerPiece
	}
	answered := answer(b)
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
		w.front.ExpectFlush() // it only starts the writeback, which an answer in the same process can afford to wait for
	}
}

// answerWhole offers a batch to the front log as a message of its own, and reports whether it is logged.
func (w *Writer) answerWhole(b *openBatch) bool {
	w.FinishLogged()
	last := w.applier.LastSequence()
	answered := w.seal(b) == nil && w.front.Answer(w.subject, b.sealed.buffer, last, b.builder.Count())
	if answered {
		w.handToApplier(b.sealed, last+1)
	}
	return answered
}

// rewind lets the writer continue after a full journal has refused the batch inFlight with err. It fails the changes of
// that batch and of all queued batches. Their positions, which no client has seen, are reused, so the next entry
// follows the journal's end. If the first parts of a run were already logged, they become void as soon as another entry
// follows them.
func (w *Writer) rewind(ctx context.Context, err error, inFlight *openBatch) error {
	w.mu.Lock()
	w.paused++
	w.rewinding = true
	lost := append([]*openBatch{inFlight}, w.queue...)
	w.queue = nil
	w.mu.Unlock()

	// Release the reads that wait for the failed changes, or for the logged parts of a run that now stays incomplete.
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
	// The logged parts of an incomplete run keep their memory reserved until another entry follows. But the next change
	// may be waiting for that very memory. So make sure that an entry follows, if only one that changes nothing.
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
