package frontlog

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

// state is the state of a front log. The ring's goroutine runs from creating to the end of releasing or closing.
type state string

const (
	closed    state = "closed"      // all messages bypass it, and no ring will be created
	idle      state = "resting"     // the same, until there is demand for a ring
	creating  state = "making"      // the ring is being written, and recorded in the store
	open      state = "open"        // the ring accepts frames
	releasing state = "giving back" // the ring was idle and is being closed; another may follow
	closing   state = "closing"     // the ring is being closed permanently
)

var transitions = map[state][]state{
	closed:    {idle},
	idle:      {creating, closed},
	creating:  {open, releasing, closing},
	open:      {releasing, closing},
	releasing: {idle, closing, closed},
	closing:   {closed},
}

const (
	// idleTimeout is how long a ring stays open with fewer frames than would justify a new one.
	idleTimeout = time.Minute
	// closeRetryDelay is the pause before another attempt to close a ring, after a disk error.
	closeRetryDelay = time.Second
)

// enter moves the front log to the state to, if the table of transitions allows that, and reports whether it did. When
// the log closes without an error, enter also unregisters it as the user of the stream's ring file, so that another
// writer can take over. The caller holds l.mu.
func (l *Log) enter(to state) bool {
	if !slices.Contains(transitions[l.state], to) {
		return false
	}
	l.state = to
	if to == closed && l.closeErr == nil {
		l.cfg.Site.rings.Release(l.cfg.Journal.Name(), l)
	}
	l.broadcast()
	wait.Wake(l.wake)
	return true
}

func (l *Log) lockAndEnter(to state) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.enter(to)
}

// Begin allows the front log to create a ring file and acknowledge writes from it. The writer calls Begin before each
// attempt at its first claim.
//
// That order protects against another node that takes over the journal, which closes the front log before it claims.
// Such a node either finds this writer's claim in the journal, or claims first and so makes this writer's claim fail.
func (l *Log) Begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cfg.Site != nil && l.state == closed && l.cfg.Site.rings.Use(l.cfg.Journal.Name(), l) {
		l.enter(idle)
	}
}

// Close stops the front log from accepting messages, and waits until all its messages are in the journal and synced. If
// ctx ends first, the closing continues in the background. It implements [ring.User].
func (l *Log) Close(ctx context.Context) error {
	l.mu.Lock()
	if l.state == idle {
		l.enter(closed)
	}
	l.enter(closing)
	l.mu.Unlock()
	return l.await(ctx, func() (bool, error) { return l.state == closed, l.closeErr })
}

// fail gives up the ring until the directory is opened again.
func (l *Log) fail(err error) {
	l.cfg.Logger.Error("the front log has failed; flushes wait for the journal until the directory is opened again", "error", err)
	l.lockAndEnter(closing)
}

// runRing is the goroutine of one ring, the front log's local file: it creates the ring, serves it, and closes it. If
// the ring has ended only for lack of use or of disk space, the log becomes idle, and another ring may follow.
// Otherwise the log is closed.
func (l *Log) runRing() {
	site := l.cfg.Site
	defer site.release()
	var closeErr error
	if r := l.makeRing(); r != nil {
		queueErr := l.serve(site.ctx, r)
		closeErr = l.closeRing(site.ctx, r, queueErr)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.ring = nil
	l.demand.framed = 0
	if closeErr != nil || !l.enter(idle) {
		l.enter(closed)
	}
}

// makeRing creates the front log's ring file, and records its number in the store's metadata. If the disk lacks space,
// it returns nil and enters the state releasing, which allows a later attempt. After any other failure it enters
// closing. It then still returns the ring if the file was created, because the caller must close it.
func (l *Log) makeRing() *ring.Ring {
	site, journal := l.cfg.Site, l.cfg.Journal
	if !site.takeSpace() {
		l.lockAndEnter(releasing)
		return nil
	}
	created, _ := journal.Opened()
	r, err := site.rings.Make(journal.Name(), created)
	if err == nil {
		err = l.cfg.RecordRing(r.Number())
	}
	if err != nil {
		l.fail(err)
	}
	return r
}

// serve opens the ring, the front log's local file, for writers, and appends to the journal the messages that were
// acknowledged from the ring. It stops when the log is closed, an append fails permanently, ctx ends, or the ring has
// seen too little use for idleTimeout. It returns nil once the journal has all messages, and otherwise the error that
// prevents that.
func (l *Log) serve(ctx context.Context, r *ring.Ring) (err error) {
	l.mu.Lock()
	l.ring = r
	l.demand.framed = 0
	l.demand.hadRing = true
	l.cover = coverage{safe: l.cover.safe, flushed: l.cover.flushed}
	l.syncErr = nil
	serving := l.enter(open)
	l.mu.Unlock()

	idleCheck := time.NewTicker(idleTimeout)
	defer idleCheck.Stop()
	for serving {
		checkDue := false
		select {
		case <-l.wake:
			err = l.appendQueued(ctx)
		case <-idleCheck.C:
			checkDue = true
		case <-ctx.Done():
		}
		l.mu.Lock()
		switch {
		case err != nil || ctx.Err() != nil:
			l.enter(closing)
		case checkDue && !l.demand.needsRing():
			l.enter(releasing)
		case checkDue:
			l.demand.framed = 0
		}
		serving = l.state == open
		l.mu.Unlock()
	}

	// The ring accepts no more frames, but the last one may still add to the queue.
	l.finishPieces()
	if err != nil {
		return err
	}
	return l.appendQueued(ctx)
}

// closeRing closes a ring file that accepts no more messages, and disposes of it. failure is why some of the ring's
// messages could not be appended to the journal, or nil if the journal has them all. closeRing retries until it
// succeeds or ctx ends. If it returns an error, the file stays for the next start to recover.
func (l *Log) closeRing(ctx context.Context, r *ring.Ring, failure error) error {
	l.flushing.Wait()
	if failure != nil {
		_ = r.Sync() // it may hold the only copy of the messages; nothing can be done about an error
	}
	_ = r.Close() // everything that matters was synced
	for {
		err := l.dispose(ctx, r, failure)
		l.mu.Lock()
		l.failure = failure
		l.closeErr = err
		l.broadcast()
		l.mu.Unlock()
		if err == nil || !wait.Sleep(ctx, closeRetryDelay) {
			return err
		}
	}
}

// dispose makes one attempt to get rid of a closed ring file. err is why some of the ring's messages could not be
// appended to the journal, or nil.
//
// Normally dispose syncs the journal, clears the ring's number in the store's metadata, and removes the file. If the
// journal refuses the messages permanently, the file is kept for an operator. If the number cannot be cleared, the file
// becomes a receipt, which proves to the store's next opening that the journal has all messages.
func (l *Log) dispose(ctx context.Context, r *ring.Ring, err error) error {
	if err == nil {
		err = l.cfg.Journal.Sync(ctx)
	}
	switch why := refusalOf(err); {
	case why != "":
		err = r.Refuse(why)
	case err != nil:
		return err
	case l.cfg.RecordRing(0) != nil:
		// The ring's number could not be cleared, because the copy is closed by now or has failed.
		l.lockAndEnter(closing) // no other ring is to take its place
		err = r.LeaveReceipt()
	default:
		if err := r.Remove(); err != nil {
			l.cfg.Logger.Warn("a front log that is not needed any more stays until the next start", "error", err)
		}
	}
	if errors.Is(err, fs.ErrNotExist) { // the file was removed: the next opening of the copy reports that
		return nil
	}
	return err
}

// refusalOf takes the error of an append to the journal or of its sync, and returns why the journal will never accept
// the messages of the ring file. It returns "" if err is nil or may be temporary.
func refusalOf(err error) ring.Refusal {
	switch {
	case errors.Is(err, bus.ErrUnverified):
		// This error comes with ErrOvertaken, but the journal could not be read to confirm that another writer was faster.
		return ""
	case errors.Is(err, bus.ErrOvertaken):
		return ring.Overtaken
	case errors.Is(err, bus.ErrRolledBack):
		return ring.Gap
	case errors.Is(err, bus.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return ring.Foreign
	}
	return ""
}
