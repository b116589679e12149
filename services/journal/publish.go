package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

const fullRetryTime = 200 * time.Millisecond

// run publishes batches until ctx ends and the queue is empty, or one fails. The error
// is kept: every later change gets it.
func (w *writer) run(ctx context.Context) error {
	later := time.NewTimer(time.Hour)
	defer later.Stop()
	for {
		b, wait := w.take()
		if b != nil {
			err := w.publish(ctx, b)
			if errors.Is(err, bus.ErrFull) {
				if ctx.Err() != nil { // none of these changes was answered, so the directory still closes in order
					w.fail(err, b)
					return ctx.Err()
				}
				err = w.refuse(ctx, err, b)
				b = nil
			}
			if err != nil {
				w.fail(err, b)
				return err
			}
			continue
		}
		var due <-chan time.Time
		if wait >= 0 {
			later.Reset(wait)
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

// take removes the oldest batch from the queue if it is to go out. Otherwise it returns
// how long until one may be, a negative time when only a kick can tell.
func (w *writer) take() (*openBatch, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.turn == submitter {
		w.changed.Wait()
	}
	wait := time.Duration(-1)
	if len(w.queue) == 0 {
		wait = w.ripeMarker()
	}
	if len(w.queue) > 0 {
		var due bool
		if due, wait = w.due(); due {
			b := w.queue[0]
			w.queue[0] = nil
			w.queue = w.queue[1:]
			w.turn = runner
			return b, 0
		}
	}
	w.turn, w.marker.timed = nobody, wait >= 0
	w.changed.Broadcast()
	return nil, wait
}

// due says whether the oldest batch goes out now, and otherwise after how long. It is
// called under the lock.
func (w *writer) due() (bool, time.Duration) {
	b := w.queue[0]
	if !w.settings.lingers(w.marker.flushed) || b.forced || len(w.queue) > 1 || w.paused > 0 || w.failure != nil {
		return true, 0
	}
	return w.settings.due(b.builder.Count(), b.builder.Size(), w.now().Sub(b.opened))
}

var errClosed = fault.New(fault.NotReady, "the directory is closing")

// stop refuses further changes; it reports whether none is left.
func (w *writer) stop() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure == nil {
		w.failure = errClosed
	}
	w.changed.Broadcast()
	return len(w.queue) == 0 && w.turn != submitter
}

// publish logs a batch and completes its changes. This is the commit point of a write:
// once Append has returned, the write survives the death of this process.
func (w *writer) publish(ctx context.Context, b *openBatch) error {
	if b.claim != "" {
		return w.publishClaim(ctx, b)
	}
	if err := w.seal(b); err != nil {
		return err
	}
	err := w.whileFull(ctx, func() error {
		seq, err := w.append(ctx, b, b.sealed.buffer, w.tail.LastSequence())
		if err == nil {
			w.stored(b.sealed, seq)
		}
		return err
	})
	if err != nil {
		return err
	}
	if b.published != nil {
		*b.published = b.sealed.batch.End.Time
	}
	w.complete(b)
	return nil
}

// sealedBatch is a batch and the message that it lies in.
type sealedBatch struct {
	batch  *events.Batch
	buffer []byte
}

// seal makes the message of the batch that is next in the log, once.
func (w *writer) seal(b *openBatch) (err error) {
	if b.sealed.buffer == nil {
		msg, _ := b.builder.Seal(b.tag, w.end.mark, w.tail.Marks().Safe.Position, events.InstantOf(w.now()))
		b.sealed.buffer = w.buffers.fit(msg)
	}
	if b.sealed.batch, err = events.DecodeSealed(b.sealed.buffer); err != nil {
		return fmt.Errorf("batch that was just sealed: %w", err)
	}
	return nil
}

// stored hands a logged message over to the tail.
func (w *writer) stored(s sealedBatch, seq uint64) {
	w.end.mark, w.end.within = s.batch.End, s.batch.Open()
	w.mu.Lock()
	w.logged = append(w.logged, s)
	w.mu.Unlock()
	w.tail.Logged(s.batch, seq, cap(s.buffer))
}

// publishClaim logs the claim of the tag that the next batches belong to.
func (w *writer) publishClaim(ctx context.Context, b *openBatch) error {
	err := w.whileFull(ctx, func() error {
		ctx, stored := w.storing(ctx, b)
		defer stored()
		if err := w.drainFront(ctx); err != nil {
			return err
		}
		mark, err := w.claim(ctx, b.tag, b.claim)
		if err == nil {
			w.end.mark, w.end.within = mark, false
		}
		return err
	})
	if err != nil {
		return err
	}
	w.complete(b)
	return nil
}

// complete answers a batch that is logged. For FUA it is enough to be flushed; an operation waits until it is safe.
func (w *writer) complete(b *openBatch) {
	w.giveBack(b.reserved, b.grows)
	var safe []func(error)
	for _, c := range b.completions {
		if c.safe {
			safe = append(safe, c.done)
		} else {
			c.done(nil)
		}
	}
	if safe == nil {
		return
	}
	when := w.tail.WhenSafe
	if b.onlyChanges() {
		when = w.whenFlushed
	}
	when(func(err error) {
		for _, done := range safe {
			done(err)
		}
	})
}

// whileFull tries to store a message while the log is full, once: when that has taken
// Timeouts.Full, this and all further messages are given up at once until one finds room
// again.
func (w *writer) whileFull(ctx context.Context, store func() error) error {
	for {
		err := store()
		if !errors.Is(err, bus.ErrFull) {
			if err == nil && !w.end.refusing.IsZero() {
				w.end.refusing = time.Time{}
				w.full(nil)
			}
			return err
		}
		if w.end.refusing.IsZero() {
			w.end.refusing = w.now()
		}
		w.full(err)
		if w.now().Sub(w.end.refusing) >= time.Duration(w.fullTime.Load()) {
			return fault.New(fault.NoSpace, "the journal is full: %w", err)
		}
		if !wait.Sleep(ctx, fullRetryTime) {
			return fault.New(fault.NoSpace, "the journal is full: %w", err)
		}
	}
}

// append stores the message of a batch behind the last one.
func (w *writer) append(ctx context.Context, b *openBatch, msg []byte, last uint64) (uint64, error) {
	if err := w.log.Room(diskspace.Placed, 0); err != nil {
		return 0, err
	}
	ctx, stored := w.storing(ctx, b)
	defer stored()
	if w.usesFront() && b.onlyChanges() {
		return w.front.Append(ctx, w.subject, msg, last, b.builder.Count())
	}
	if err := w.drainFront(ctx); err != nil {
		return 0, err
	}
	return w.log.Append(ctx, w.subject, msg, last)
}

// applied forgets what the replica now has, and takes the batch's memory back. The tail
// calls it in the order of the log, also with what it replays before there is a writer.
func (w *writer) applied(m events.JournalMessage) {
	b, ok := m.(*events.Batch)
	if !ok || w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, e := range b.Entries {
		w.forget(cmp.Or(e.Version, b.Position(i)), e)
	}
	if len(w.logged) == 0 || w.logged[0].batch != b {
		return // not ours: the log had ended inside a run, which our claim made void
	}
	buf := w.logged[0].buffer
	w.logged[0] = sealedBatch{}
	w.logged = w.logged[1:]
	w.buffers.put(buf)
}

// forget is called under the lock.
func (w *writer) forget(version events.Position, e events.Entry) {
	image, offset, length, ok := events.Range(e.Event)
	if !ok {
		return
	}
	img, ok := w.replica.Image(image)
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

func (w *writer) usesFront() bool { return w.front != nil && w.frontEnabled() }

// drainFront must precede every append that bypasses the front log, so that the order of the log is preserved.
func (w *writer) drainFront(ctx context.Context) error {
	if w.front == nil {
		return nil
	}
	return w.front.Drain(ctx)
}

// onlyChanges reports whether a batch has no entry of an operation, which must not count as logged before it is.
func (b *openBatch) onlyChanges() bool {
	return b.claim == "" && b.published == nil && !slices.ContainsFunc(b.completions, func(c completion) bool { return !c.ofChange })
}

// whenFlushed calls done once everything that was acknowledged survives power loss.
func (w *writer) whenFlushed(done func(error)) {
	if w.usesFront() {
		w.front.WhenFlushed(w.tail.LastSequence(), done)
	} else {
		w.tail.WhenSafe(done)
	}
}

// unapplied reports whether a mark is the end of a message that is logged and not applied yet.
func (w *writer) unapplied(mark events.Mark) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.logged, func(b sealedBatch) bool { return b.batch.Ends().Same(mark) })
}
