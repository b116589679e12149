package journal

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
	"tidemark/services/journal/internal/syncmirror"
)

// resumables is the set of a service's resumable sessions that have not ended.
type resumables struct {
	all     sync.Map                      // from *resumable to the ID of its directory
	timeout time.Duration                 // Timeouts.Resume
	context func() context.Context        // ends when the service stops
	owns    func(events.DirectoryID) bool // reports whether the node has acquired a directory
}

// binding ties an NBD export to one opening of the directory.
type binding struct {
	nbd.Device
	opened   *openDirectory
	image    *store.Image
	snapshot events.SnapshotID // 0: the image itself
	session  *export.Session   // nil for a snapshot
	replaced chan struct{}     // closed when the session continues in a later opening
}

// lost reports whether the node has lost its lease or been fenced since it acquired the directory. Once true, it stays
// so.
func (b *binding) lost() bool {
	d := b.opened.res
	return wait.Fired(d.lease.Ended()) || d.dir.Token.Revoked()
}

// superseded reports whether another node is known to have opened the directory since, so that waiting is pointless.
func (b *binding) superseded(owns func(events.DirectoryID) bool) bool {
	id := b.opened.Dir.ID
	later := func(f events.PositionCommitted) bool { return f.Mark.Position.Tag() > b.opened.claim.Load().Tag }
	return slices.ContainsFunc(b.opened.res.followers.Copies(id), later) && !owns(id)
}

// snapshotID returns 0 if the image has no snapshot of that name.
func snapshotID(image *store.Image, name string) events.SnapshotID {
	if snapshot, ok := image.Snapshot(name); ok {
		return snapshot.ID()
	}
	return 0
}

// newResumable wraps the export b so that its NBD session survives the loss of this node's lease, and continues in a
// later opening of the directory. ctx identifies the NBD client.
func newResumable(ctx context.Context, b *binding, name events.ImageName) *resumable {
	set := &b.opened.res.resumables
	timeout := b.opened.timeouts().Acquire
	r := &resumable{set: set, bound: b, ended: make(chan struct{}), noResume: make(chan struct{})}
	r.preventResume = sync.OnceFunc(func() { close(r.noResume) })
	r.reopen = func(od *openDirectory, old *binding) (*binding, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
		return old.reopen(ctx, od, name)
	}
	set.all.Store(r, b.opened.Dir.ID)
	go r.watch(b)
	return r
}

// of yields the sessions of a directory.
func (s *resumables) of(id events.DirectoryID) iter.Seq[*resumable] {
	return func(yield func(*resumable) bool) {
		for key, directory := range s.all.Range {
			r, ok := key.(*resumable)
			if !ok || directory != id {
				continue
			}
			if !yield(r) {
				return
			}
		}
	}
}

// resumeSessions resumes, in this opening, the NBD sessions that were suspended when the node lost its lease or was
// fenced. Their unanswered requests are submitted again, so a write that was logged but not acknowledged is executed
// twice. No gateway or program can observe that, because resumeSessions runs before any of them is admitted.
func (od *openDirectory) resumeSessions() {
	resumed := map[*resumable]*binding{}
	for r := range od.res.resumables.of(od.Dir.ID) {
		r.mu.Lock()
		old := r.bound
		mayResume := !wait.Fired(r.ended) && !wait.Fired(r.noResume)
		needsResume := old.lost() && !r.resuming && mayResume
		if needsResume {
			r.resuming = true
		}
		r.mu.Unlock()
		if !needsResume {
			continue
		}
		b, err := r.reopen(od, old)
		if err != nil {
			od.Dir.Log.Warn("a session cannot be resumed", "image", old.image.Name(), "error", err)
			r.end()
			continue
		}
		resumed[r] = b
	}

	// An NBD client may have several sessions. None may read before the writes of all of them have been resubmitted.
	for r, b := range resumed {
		if b.session.WriteRight() != nil {
			r.resubmit(b, false)
		}
	}
	for r, b := range resumed {
		finish := func() { // resubmit until no request is left, which switches the session to b
			for more := true; more; {
				more = r.resubmit(b, true)
			}
		}
		if b.session.WriteRight() != nil {
			finish()
		} else {
			// A session without the right to write has logged nothing, so it may finish in the background. It must, because
			// its first write may wait for a gateway, and gateways are admitted only after this function returns.
			go finish()
		}
	}
	if len(resumed) > 0 {
		od.Dir.Log.Info("sessions resumed", "count", len(resumed))
	}
}

// continues reports whether a directory is still as an earlier opening left it, so that the sessions of that opening
// may be resumed. claim is the earlier opening's claim, logged is the last position that it logged, and tags are the
// directory's claims now. No entry up to logged may have been lost. At least one claim must follow, and all later
// claims must be ordinary openings by the same node. Only the latest of those may have entries.
func continues(tags []events.TagClaimed, claim *events.TagClaimed, logged events.Position) bool {
	at := slices.IndexFunc(tags, func(t events.TagClaimed) bool { return t.Mark.Same(claim.Mark) })
	if at < 0 || at == len(tags)-1 {
		return false
	}
	if tags[at+1].Predecessor.Position < logged { // the end of claim's tag was lost
		return false
	}
	for i := at + 1; i < len(tags); i++ {
		t := tags[i]
		previousHasEntries := i > at+1 && !t.Predecessor.Same(tags[i-1].Mark)
		reopenedHere := t.Reason == events.TagOpened && t.Site == claim.Site && t.Node == claim.Node
		if previousHasEntries || !reopenedHere {
			return false
		}
	}
	return true
}

// reopen opens the image or snapshot of b again in od, a later opening of the directory, so that the NBD session can
// continue there. The new binding has the right to write if b had it. reopen fails if the directory or the export has
// changed meanwhile.
func (b *binding) reopen(ctx context.Context, od *openDirectory, name events.ImageName) (*binding, error) {
	image, ok := od.Store.Image(b.image.ID())
	if !ok || !continues(od.Store.Tags(), b.opened.claim.Load(), b.opened.Applier.Marks().Logged.Position) {
		return nil, fault.New(fault.Fenced, "the directory was changed meanwhile")
	}
	if od.clientServer.Recovering() {
		return nil, fault.New(fault.Fenced, "the directory is being recovered")
	}
	right := b.session.WriteRight()
	if right != nil && right.HandedOver() {
		return nil, fault.New(fault.Fenced, "it had handed the image over to another writer")
	}

	name.Image = image.Name()
	// The session is no new one, so an outdated primary leaves it as it was.
	admits := func(context.Context, events.ImageID) bool { return !b.Info().ReadOnly || od.outdatedBy() == "" }
	next, err := newBinding(ctx, od, name, admits)
	switch {
	case err != nil:
		return nil, err
	case next.snapshot != b.snapshot || next.Info().ReadOnly != b.Info().ReadOnly:
		err = fault.New(fault.Fenced, "the export was changed meanwhile")
	case right != nil:
		err = next.session.Continue(ctx, b.session)
	}
	if err != nil {
		_ = next.Close(ctx) // it has written nothing
		return nil, err
	}
	return next, nil
}

var errNotResumed = fault.New(fault.Fenced, "this node was presumed dead, and the session cannot be resumed: connect to the directory's owner")

// resumable is an export that survives the loss of its node's lease. While the directory is closed, its requests wait.
// If the next opening continues the last one, all unanswered requests are submitted again, in order.
type resumable struct {
	set    *resumables
	reopen func(*openDirectory, *binding) (*binding, error)
	ended  chan struct{}
	// noResume is closed, by preventResume, once the session must not be resumed. The session still works until
	// its directory closes.
	noResume      chan struct{}
	preventResume func()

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
	at     *binding      // the latest binding that it was submitted to, which alone may answer it
	held   bool          // it waits for a new binding
	logged bool          // the journal has it, so only a flush is repeated: a newer write may have overwritten it
	// calls counts the running submissions, which may still read the data. done releases the buffer, so it is called only
	// once this is zero.
	calls  int
	result error
}

func (r *resumable) binding() *binding {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bound
}

// watch waits until the export b ends or the node's lease is lost, and then ends the NBD session. If the lease was lost
// or the node was fenced, watch first gives a later opening of the directory a limited time to resume the session. It
// stops waiting early if resuming is ruled out, for example because another node has opened the directory.
func (r *resumable) watch(b *binding) {
	select {
	case <-b.Ended():
	case <-b.opened.res.lease.Ended():
	case <-r.ended:
	}

	deadline := time.Now().Add(r.set.timeout)
	for b.lost() && time.Now().Before(deadline) {
		decided := wait.Fired(b.replaced) || wait.Fired(r.noResume) || b.superseded(r.set.owns)
		if decided || !wait.Sleep(r.set.context(), pollInterval) {
			break
		}
	}
	r.endIf(func() bool { return r.bound == b && !r.resuming })
}

// endIf ends the NBD session if condition, which is called under r.mu, returns true. The requests that were waiting for
// the session to be resumed then fail.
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
		e = e.Next() // before answer removes the element
		if q.held {
			r.answer(q, errNotResumed)
		}
	}
}

func (r *resumable) end() { r.endIf(func() bool { return true }) }

func requestAt(e *list.Element) *request {
	q, _ := e.Value.(*request) // the list contains nothing else
	return q
}

// answer takes a request off the unanswered list, and calls q.done with err. q.done releases the request's buffer. So
// if a call of q.submit is still running, and may read that buffer, [resumable.send] calls q.done after it. The caller
// holds r.mu.
func (r *resumable) answer(q *request, err error) {
	r.unanswered.Remove(q.place)
	q.place = nil
	q.result = err
	if q.calls == 0 {
		q.done(err)
	}
}

// submit sends a write, a zeroing or a flush to the device of the directory's current opening. If the node has lost its
// lease or was fenced, the request is instead held until the session is resumed in a later opening. submit does not
// block meanwhile, because the NBD server must keep reading to notice that its client has gone.
func (r *resumable) submit(done func(error), submit submission) {
	r.mu.Lock()
	b := r.bound
	lost := b.lost()
	q := &request{submit: submit, done: done, at: b, held: lost}
	q.place = r.unanswered.PushBack(q)
	if lost && wait.Fired(r.ended) {
		r.answer(q, errNotResumed)
	}
	r.mu.Unlock()
	if !lost {
		r.send(q, b)
	}
}

// send submits the request q to the binding b, the session's device in one opening of the directory. It does nothing if
// q has meanwhile been passed to a later binding. If the request fails because the node has lost its lease or was
// fenced, it is not answered, but held for the next binding.
func (r *resumable) send(q *request, b *binding) {
	answered := func(err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case q.at != b: // a later binding answers it
		case err != nil && b.lost() && !wait.Fired(r.ended):
			q.held = true
			if errors.Is(err, syncmirror.ErrUnconfirmed) { // the journal has it, and only the other site's confirmation is missing
				q.logged = true
			}
		default:
			r.answer(q, err)
		}
	}

	r.mu.Lock()
	due := q.at == b
	logged := q.logged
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
	q.calls--
	if q.calls == 0 && q.place == nil { // it was answered during the submission
		q.done(q.result)
	}
}

// resubmit helps to resume a session on b, its device in a new opening of the directory. It sends b all unanswered
// requests that b has not received yet, and reports whether there were any. If there were none and bind is set, the
// session switches to b, so that new requests go there too.
func (r *resumable) resubmit(b *binding, bind bool) bool {
	var due []*request
	r.mu.Lock()
	for e := r.unanswered.Front(); e != nil; e = e.Next() {
		if q := requestAt(e); q.at != b {
			q.at = b
			q.held = false
			due = append(due, q)
		}
	}
	if bind && due == nil {
		close(r.bound.replaced)
		r.bound = b
		r.resuming = false
		go r.watch(b)
	}
	r.mu.Unlock()
	for _, q := range due {
		r.send(q, b)
	}
	return due != nil
}

// read runs a read-only request, try, on the session's device in the directory's current opening. If the node has lost
// its lease or was fenced, read waits until the session is resumed in a later opening, and runs try there. It fails if
// the session ends instead.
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

// WriteBorrowed implements [nbd.Borrower]. If the write is sent again although the journal has it already (logged),
// only a flush is repeated, because a newer write may have overwritten the range.
func (r *resumable) WriteBorrowed(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	r.submit(done, func(d nbd.Device, logged bool, done func(error)) {
		if logged {
			d.Flush(ctx, done)
			return
		}
		d.Write(ctx, p, off, fua, done)
	})
}

// Zero implements [nbd.Device]. If the request is sent again although the journal has it already (logged), only a flush
// is repeated, because a newer write may have overwritten the range.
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
		// A bitmap is named after its snapshot. Remember the snapshot's ID, because the name may pass to another snapshot.
		base := snapshotID(first.image, bitmap.Name)
		bitmaps[i].Extents = func(ctx context.Context, off, length uint64, most int) (extents []nbd.Extent, err error) {
			err = r.read(ctx, func(b *binding) (err error) {
				current := bitmap
				if b != first { // the session was resumed, so find the snapshot's bitmap in the new binding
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
func (r *resumable) Abandon() { r.preventResume() }

// Close implements [nbd.Device]. If the session is being resumed, it waits for the outcome, so that it closes the new
// binding if there is one.
func (r *resumable) Close(ctx context.Context) error {
	r.preventResume()
	// The select below needs a binding even if the session has ended already, when endIf does not call the condition.
	b := r.binding()
	r.endIf(func() bool {
		// Read it again under the same lock as r.resuming, so that b is the binding that a running resumption replaces.
		b = r.bound
		return !r.resuming
	})
	select {
	case <-r.ended:
		return r.binding().Close(ctx)
	case <-b.replaced: // the session was resumed, so start again with its new binding
		return r.Close(ctx)
	}
}
