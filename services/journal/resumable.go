package journal

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/services/journal/internal/syncmirror"
)

var errNotResumed = fault.New(fault.Fenced, "this node was presumed dead, and the session cannot go on: connect to the directory's owner")

// resumable is an export that survives the loss of its node's lease. While the directory is closed, its requests wait.
// If the next opening continues the last one, all unanswered requests are submitted again, in order.
type resumable struct {
	set    *resumables
	reopen func(*openDirectory, *binding) (*binding, error)
	ended  chan struct{}
	// final is closed once the session must not be resumed. It still works until its directory closes.
	final     chan struct{}
	makeFinal func()

	mu         sync.Mutex // guards the fields below; never held while a device is called
	bound      *binding
	unanswered list.List // of *request, oldest first
	resuming   bool      // a new opening will either rebind or end the session
}

// submission submits a request to a device, or only a flush if the request is already logged.
type submission func(d nbd.Device, logged bool, done func(error))

// request is a write, a zeroing or a flush.
type request struct {
	submit submission
	done   func(error)
	place  *list.Element // nil once it is answered
	at     *binding      // the latest one it was submitted to, which alone may answer it
	held   bool          // it waits for a new binding
	logged bool          // the journal has it, so only a flush is repeated: a newer write may have overwritten it
	// calls counts the bindings that may still read the data. done releases the buffer, and so waits for them.
	calls  int
	result error
}

func (r *resumable) binding() *binding {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bound
}

// watch ends the session when its binding ends, unless it is resumed in time.
func (r *resumable) watch(b *binding) {
	select {
	case <-b.Ended():
	case <-b.opened.res.lease.Ended():
	case <-r.ended:
	}
	for until := time.Now().Add(r.set.timeout); b.lost() && time.Now().Before(until); {
		if wait.Fired(b.replaced) || wait.Fired(r.final) || b.superseded(r.set.owns) || !wait.Sleep(r.set.context(), pollInterval) {
			break
		}
	}
	r.endIf(func() bool { return r.bound == b && !r.resuming })
}

// endIf ends the session and fails the held requests, if condition is true under r.mu.
func (r *resumable) endIf(condition func() bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if wait.Fired(r.ended) || !condition() {
		return
	}
	close(r.ended)
	r.set.all.Delete(r)
	for e := r.unanswered.Front(); e != nil; {
		q := requestAt(e)
		if e = e.Next(); q.held {
			r.answer(q, errNotResumed)
		}
	}
}

func (r *resumable) end() { r.endIf(func() bool { return true }) }

func requestAt(e *list.Element) *request {
	q, _ := e.Value.(*request) // the list contains nothing else
	return q
}

// answer completes a request. The caller holds r.mu.
func (r *resumable) answer(q *request, err error) {
	r.unanswered.Remove(q.place)
	if q.place, q.result = nil, err; q.calls == 0 {
		q.done(err)
	}
}

// submit does not block while the directory is closed: the server must keep reading to notice that its client has gone.
func (r *resumable) submit(done func(error), submit submission) {
	r.mu.Lock()
	b := r.bound
	lost := b.lost()
	q := &request{submit: submit, done: done, at: b, held: lost}
	if q.place = r.unanswered.PushBack(q); lost && wait.Fired(r.ended) {
		r.answer(q, errNotResumed)
	}
	r.mu.Unlock()
	if !lost {
		r.send(q, b)
	}
}

// send submits a request to a binding, unless a later binding has it by now.
func (r *resumable) send(q *request, b *binding) {
	answered := func(err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case q.at != b:
		case err != nil && b.lost() && !wait.Fired(r.ended):
			q.held, q.logged = true, q.logged || errors.Is(err, syncmirror.ErrUnconfirmed)
		default:
			r.answer(q, err)
		}
	}
	r.mu.Lock()
	due, logged := q.at == b, q.logged
	if due {
		q.calls++
	}
	r.mu.Unlock()
	if !due {
		return
	}
	q.submit(b.Device, logged, answered)
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.calls--; q.calls == 0 && q.place == nil {
		q.done(q.result)
	}
}

// resubmit sends a new binding the unanswered requests that it has not received, and reports whether there were any. If
// there were none and bind is set, the session switches to the binding.
func (r *resumable) resubmit(b *binding, bind bool) bool {
	var due []*request
	r.mu.Lock()
	for e := r.unanswered.Front(); e != nil; e = e.Next() {
		if q := requestAt(e); q.at != b {
			q.at, q.held, due = b, false, append(due, q)
		}
	}
	if bind && due == nil {
		close(r.bound.replaced)
		r.bound, r.resuming = b, false
		go r.watch(b)
	}
	r.mu.Unlock()
	for _, q := range due {
		r.send(q, b)
	}
	return due != nil
}

// read repeats a read-only request until a binding answers it.
func (r *resumable) read(ctx context.Context, try func(*binding) error) error {
	for {
		b := r.binding()
		if !b.lost() {
			if err := try(b); err == nil || !b.lost() {
				return err
			}
		}
		select {
		case <-b.replaced:
		case <-r.ended:
			return errNotResumed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Info implements [nbd.Device].
func (r *resumable) Info() nbd.Info { return r.binding().Info() }

// Write implements [nbd.Device].
func (r *resumable) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	r.WriteBorrowed(ctx, bytes.Clone(p), off, fua, done)
}

// WriteBorrowed implements [nbd.Borrower].
func (r *resumable) WriteBorrowed(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	r.submit(done, func(d nbd.Device, logged bool, done func(error)) {
		if logged {
			d.Flush(ctx, done)
			return
		}
		d.Write(ctx, p, off, fua, done)
	})
}

// Zero implements [nbd.Device].
func (r *resumable) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	r.submit(done, func(d nbd.Device, logged bool, done func(error)) {
		if logged {
			d.Flush(ctx, done)
			return
		}
		d.Zero(ctx, z, done)
	})
}

// Flush implements [nbd.Device].
func (r *resumable) Flush(ctx context.Context, done func(error)) {
	r.submit(done, func(d nbd.Device, _ bool, done func(error)) { d.Flush(ctx, done) })
}

// ReadAt implements [nbd.Device].
func (r *resumable) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return r.read(ctx, func(b *binding) error { return b.ReadAt(ctx, p, off) })
}

// Extents implements [nbd.Device].
func (r *resumable) Extents(ctx context.Context, off, length uint64) (extents []nbd.Extent, err error) {
	err = r.read(ctx, func(b *binding) (err error) {
		extents, err = b.Extents(ctx, off, length)
		return err
	})
	return extents, err
}

// Bitmaps implements [nbd.Device].
func (r *resumable) Bitmaps(ctx context.Context) []nbd.Bitmap {
	first := r.binding()
	bitmaps := first.Bitmaps(ctx)
	for i, bitmap := range bitmaps {
		base := snapshotID(first.image, bitmap.Name) // another snapshot may take its name
		bitmaps[i].Extents = func(ctx context.Context, off, length uint64, most int) (extents []nbd.Extent, err error) {
			err = r.read(ctx, func(b *binding) (err error) {
				current := bitmap
				if b != first {
					all := b.Bitmaps(ctx)
					at := slices.IndexFunc(all, func(m nbd.Bitmap) bool { return snapshotID(b.image, m.Name) == base })
					if at < 0 || base == 0 {
						return fault.New(fault.NotFound, "snapshot %q was removed", bitmap.Name)
					}
					current = all[at]
				}
				extents, err = current.Extents(ctx, off, length, most)
				return err
			})
			return extents, err
		}
	}
	return bitmaps
}

// Ended implements [nbd.Device].
func (r *resumable) Ended() <-chan struct{} { return r.ended }

// Abandon implements [nbd.Abandoner]. A client that has hung up resends its writes on another session.
func (r *resumable) Abandon() { r.makeFinal() }

// Close implements [nbd.Device].
func (r *resumable) Close(ctx context.Context) error {
	r.makeFinal()
	b := r.binding()
	r.endIf(func() bool { b = r.bound; return !r.resuming })
	select {
	case <-r.ended:
		return r.binding().Close(ctx)
	case <-b.replaced: // the new opening has registered the session
		return r.Close(ctx)
	}
}
