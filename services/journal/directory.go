package journal

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Back-off of a directory that failed, doubling from the first to the last.
const (
	reopenFirst = 250 * time.Millisecond
	reopenLast  = 30 * time.Second
)

// directory is one directory that this node was told to own. It goes through one life
// after another until it is released.
type directory struct {
	*dirResources
	reason events.TagReason // of the first claim
	rescue rescue
	health health
	// closeErr is why closing could not make the accepted changes safe. It is valid once the directory has ended.
	closeErr error

	mu       sync.Mutex
	state    State
	err      error         // of the last life
	life     *life         // the latest that was ready
	opened   int           // lives so far
	changed  chan struct{} // closed and replaced when state changes
	full     error         // why there is no room for changes; nil while there is
	shortage shortage
	closing  closing
}

// dirResources is what the successive openings of one directory share. It has none of the directory's state.
type dirResources struct {
	*environment
	dir       *host.Directory
	above     events.Tag     // see [events.AcquireRequested]
	source    *events.Source // of a clone
	lease     *lease.Lease   // of the incarnation that acquired the directory
	sessions  *sessions
	elsewhere *elsewhere
	copies    copies
}

func newDirectory(s *Service, r *events.AcquireRequested) *directory {
	dir := host.NewDirectory(s.shared, r)
	res := &dirResources{
		environment: s.environment, dir: dir, above: r.Above, source: r.ClonedFrom, lease: s.lease.Load(),
		sessions: newSessions(), elsewhere: newElsewhere(dir),
		copies: copies{known: s.configured, clients: s.clients, site: s.deps.Node.Site.UUID, id: r.Directory},
	}
	return &directory{
		dirResources: res, reason: firstReason(r), rescue: rescue{r.Rescued, r.Reset}, health: health{res: res},
		state: Closed, changed: make(chan struct{}),
	}
}

// Run opens the directory and serves it until ctx ends; what was acknowledged is safe
// when it returns.
func (d *directory) Run(ctx context.Context) {
	stop, err := d.dir.ServeStatus(ctx, d.status)
	if err != nil {
		d.enter(Opening, nil)
		d.enter(Failed, err)
		return
	}
	defer stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { d.health.watch(ctx) })
	d.lives(ctx, d.reason)
	d.end(nil)
}

// lives opens the directory again and again until ctx ends or another writer has it.
func (d *directory) lives(ctx context.Context, reason events.TagReason) {
	failures, backoff := 0, wait.Backoff{First: reopenFirst, Max: reopenLast}
	for ctx.Err() == nil {
		d.enter(Opening, nil)
		started := time.Now()
		err := d.live(ctx, reason)
		if errors.Is(err, store.ErrNoRestorePoint) {
			err = d.liveBeforeRestore(ctx, reason, err)
		}
		if resettable(err) && d.rescuing().reset {
			err = d.liveWithoutJournal(ctx, reason)
		}
		switch {
		case ctx.Err() != nil:
			d.end(err)
			return
		case takenOver(err):
			d.fenced(err)
			<-ctx.Done()
			return
		}
		if time.Since(started) > reopenLast {
			failures = 0
			backoff.Reset()
		}
		failures++
		d.health.reportEnded(ctx, err)
		err = d.remedied(err)
		delay := backoff.Next()
		d.failed(err, afterFailure(failures), delay)
		reason = d.nextReason(reason)
		if d.rest(ctx, delay, err) {
			reason = events.TagLost
		}
	}
}

// takenOver reports whether an error says that another writer has the directory.
func takenOver(err error) bool {
	return errors.Is(err, bus.ErrOvertaken) || errors.Is(err, applier.ErrFenced)
}

// fenced notes that the directory is another's now.
func (d *directory) fenced(err error) {
	if !errors.Is(err, applier.ErrFenced) {
		err = fault.New(fault.Fenced, "another writer has taken the directory over: %w", err)
	}
	d.enter(Fenced, err)
	d.dir.NoteFenced(err)
}

// failed notes that a life has ended with an error.
func (d *directory) failed(err error, state State, delay time.Duration) {
	d.enter(state, err)
	d.dir.Log.Error("directory failed; it will be opened again", "error", err, "wait", delay)
	d.dir.NoteFailed(err)
}

// end closes the directory; err is of its last life, if that could not make safe what it
// had taken. One that failed before, and was not opened again since, could not either.
func (d *directory) end(err error) {
	state, _ := d.condition()
	if state == Closed {
		return
	}
	if before := d.unsettled(); before != nil && (err == nil || errors.Is(err, context.Canceled)) {
		err = before
	}
	if state.serves() { // the last life failed just when it was told to end
		d.enter(Stopping, nil)
	}
	defer d.announceClosed()
	if state != Closing {
		d.enter(Closing, nil)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		d.closeErr = err
	}
	d.enter(Closed, err)
}

// unsettled returns why a life that took requests has failed, or could not be followed by
// another; nil once one took requests again, which begins with all that the log holds made
// safe. What a fenced directory leaves behind is its successor's.
func (d *directory) unsettled() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened == 0 || d.state == Fenced {
		return nil
	}
	return d.err
}

// condition returns the state and the error of the last life.
func (d *directory) condition() (State, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state, d.err
}

// stopping notes that requests are no longer taken because the directory is to be closed.
func (d *directory) stopping() {
	if state, _ := d.condition(); state.serves() {
		d.awaitAnnounced()
		d.enter(Stopping, nil)
	}
}

// importing notes that an import has the directory; the returned function that it ended.
func (d *directory) importing() (ended func()) {
	d.swap(Ready, Importing)
	return func() { d.swap(Importing, Ready) }
}

// swap enters a state from another, and does nothing in any else: the life may have ended
// meanwhile.
func (d *directory) swap(from, to State) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state == from {
		d.change(to, nil)
	}
}

// nextReason says why the next life claims a tag. A promotion stays one until a life has
// claimed its tag: what may be refused to it must not become an ordinary opening.
func (d *directory) nextReason(reason events.TagReason) events.TagReason {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened > 0 {
		return events.TagOpened
	}
	return reason
}

// enter changes the state. A transition outside the table is a defect: it is logged and
// made anyway, because a directory that cannot say what it does helps nobody.
func (d *directory) enter(to State, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.change(to, err)
}

// change is enter under the lock.
func (d *directory) change(to State, err error) {
	if _, bad := next(d.state, to); bad != nil {
		d.dir.Log.Error("impossible transition", "error", bad)
	}
	d.state = to
	if err != nil || to == Ready {
		d.err = err
	}
	close(d.changed)
	d.changed = make(chan struct{})
}

// ready waits until the directory takes requests, or is in a state in which that is not waited for.
func (d *directory) ready(ctx context.Context, hopeless func(State) bool) (*life, error) {
	for {
		d.mu.Lock()
		state, life, err, changed := d.state, d.life, d.err, d.changed
		d.mu.Unlock()
		switch {
		case state.serves():
			return life, nil
		case hopeless(state):
			return nil, err
		}
		select {
		case <-changed:
		case <-d.dir.Ended():
			return nil, errClosed
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// current returns the life that takes requests now.
func (d *directory) current() (*life, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state.serves() && !d.life.over() {
		return d.life, nil
	}
	if d.err != nil {
		return nil, fault.New(fault.NotReady, "directory %s is %s: %w", d.dir.Name, d.state, d.err)
	}
	return nil, fault.New(fault.NotReady, "directory %s is %s", d.dir.Name, d.state)
}

func (d *directory) checkServing() error {
	_, err := d.current()
	return err
}

func (d *directory) becameReady(l *life) {
	d.mu.Lock()
	d.life = l
	d.opened++
	d.full = nil
	d.shortage.is(false, time.Now())
	d.mu.Unlock()
	d.dir.NoteAt("", events.Opened, l.claim.Load().Mark, string(l.claim.Load().Reason))
	d.enter(Ready, nil)
	d.dir.Log.Info("directory is ready", "tag", l.claim.Load().Tag, "position", l.claim.Load().Mark.Position.String())
}

// becameFull notes why there is no room for changes, or nil when there is again. Listeners are told
// of the one at once, and of the other when it lasts: see roomWatch.
func (d *directory) becameFull(why error) {
	d.mu.Lock()
	d.full = why
	tell := d.shortage.is(why != nil, time.Now())
	d.mu.Unlock()
	if tell {
		d.dir.Stir.Notify()
		d.dir.Log.Error("journal is full; writers wait", "error", why)
		d.dir.Note(events.JournalFull, "")
	}
}

// wrap says which directory an error is about.
func (d *directory) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("directory %s: %w", d.dir.Name, err)
}
