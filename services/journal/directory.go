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
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// The backoff between attempts to reopen a failed directory.
const (
	reopenBackoffFirst = 250 * time.Millisecond
	reopenBackoffMax   = 30 * time.Second
)

// directory is a directory that this node has acquired. It is opened, and reopened after each failure, until it is
// released.
type directory struct {
	*dirResources
	reason events.TagReason // of the first claim
	rescue rescue
	health health
	// closeErr is why closing could not make the accepted changes safe. It is valid once the directory has ended.
	closeErr error

	mu       sync.Mutex
	state    State
	err      error          // of the last opening
	opened   *openDirectory // the latest opening that became ready
	openings int            // how many have become ready
	changed  chan struct{}  // closed and replaced when state changes
	full     error          // why there is no space for changes, or nil
	shortage shortage
	closing  closingEvent
}

// dirResources is what the successive openings of one directory share. It has none of the directory's state.
type dirResources struct {
	*environment
	dir        *host.Directory
	above      events.Tag     // see [events.AcquireRequested]
	source     *events.Source // of a clone
	lease      *lease.Lease   // of the incarnation that acquired the directory
	sessions   *ops.Sessions
	peerCopies *peerCopies
	copies     copies
}

func newDirectory(s *Service, r *events.AcquireRequested) *directory {
	dir := host.NewDirectory(s.shared, r)
	res := &dirResources{
		environment: s.environment, dir: dir, above: r.Above, source: r.ClonedFrom, lease: s.lease.Load(),
		sessions: ops.NewSessions(), peerCopies: newPeerCopies(dir),
		copies: copies{overrides: s.overrides, clients: s.clients, site: s.deps.Node.Site.UUID, id: r.Directory},
	}
	return &directory{
		dirResources: res, reason: firstReason(r), rescue: rescue{r.Rescued, r.Reset}, health: health{res: res},
		state: Closed, changed: make(chan struct{}),
	}
}

// Run opens the directory and serves it until ctx ends. All acknowledged changes are safe when it returns.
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
	d.keepOpen(ctx, d.reason)
	d.end(nil)
}

// keepOpen opens the directory, and reopens it after each failure, until ctx ends or another writer takes it over.
func (d *directory) keepOpen(ctx context.Context, reason events.TagReason) {
	failures, backoff := 0, wait.Backoff{First: reopenBackoffFirst, Max: reopenBackoffMax}
	for ctx.Err() == nil {
		d.enter(Opening, nil)
		started := time.Now()
		err := d.openAndServe(ctx, reason)
		if errors.Is(err, store.ErrNoRestorePoint) {
			err = d.openBeforeRestore(ctx, reason, err)
		}
		if resettable(err) && d.pendingRescue().reset {
			err = d.openWithoutJournal(ctx, reason)
		}
		switch {
		case ctx.Err() != nil:
			d.end(err)
			return
		case takenOver(err):
			d.enterFenced(err)
			<-ctx.Done()
			return
		}
		if time.Since(started) > reopenBackoffMax {
			failures = 0
			backoff.Reset()
		}
		failures++
		d.health.reportEnded(ctx, err)
		err = d.withRemedies(err)
		delay := backoff.Next()
		d.enterFailed(err, afterFailure(failures), delay)
		reason = d.nextReason(reason)
		if d.awaitReopen(ctx, delay, err) {
			reason = events.TagLost
		}
	}
}

// takenOver reports whether an error means that another writer has the directory.
func takenOver(err error) bool {
	return errors.Is(err, bus.ErrOvertaken) || errors.Is(err, applier.ErrFenced)
}

// enterFenced records that another writer has the directory.
func (d *directory) enterFenced(err error) {
	if !errors.Is(err, applier.ErrFenced) {
		err = fault.New(fault.Fenced, "another writer has taken the directory over: %w", err)
	}
	d.enter(Fenced, err)
	d.dir.NoteFenced(err)
}

// enterFailed records that an opening has ended with an error.
func (d *directory) enterFailed(err error, state State, delay time.Duration) {
	d.enter(state, err)
	d.dir.Log.Error("directory failed; it will be opened again", "error", err, "wait", delay)
	d.dir.NoteFailed(err)
}

// end closes the directory. err is non-nil if the last opening could not make its accepted changes safe. The error of
// an earlier failure counts too, if the directory was not ready again since.
func (d *directory) end(err error) {
	state, _ := d.stateAndError()
	if state == Closed {
		return
	}
	if before := d.pendingFailure(); before != nil && (err == nil || errors.Is(err, context.Canceled)) {
		err = before
	}
	if state.serves() { // the opening failed just as it was told to end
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

// pendingFailure returns the last error of a directory that has served requests and failed since. It returns nil once
// the directory is ready again, because opening makes the whole log safe. It also returns nil for a fenced directory,
// whose log is its successor's concern.
func (d *directory) pendingFailure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.openings == 0 || d.state == Fenced {
		return nil
	}
	return d.err
}

// stateAndError returns the state, and the error of the last opening.
func (d *directory) stateAndError() (State, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state, d.err
}

// enterStopping records that the directory no longer accepts requests because it is being closed.
func (d *directory) enterStopping() {
	if state, _ := d.stateAndError(); state.serves() {
		d.awaitAnnounced()
		d.enter(Stopping, nil)
	}
}

// beginImport enters the state Importing, until the returned function is called.
func (d *directory) beginImport() (ended func()) {
	d.enterFrom(Ready, Importing)
	return func() { d.enterFrom(Importing, Ready) }
}

// enterFrom enters the state to only if the state is from. The opening may have ended meanwhile.
func (d *directory) enterFrom(from, to State) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state == from {
		d.enterLocked(to, nil)
	}
}

// nextReason returns the reason for the next opening's claim. A promotion remains one until an opening has become
// ready: a promotion that may be refused must not turn into an ordinary opening.
func (d *directory) nextReason(reason events.TagReason) events.TagReason {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.openings > 0 {
		return events.TagOpened
	}
	return reason
}

// enter changes the state. A transition that is not in the table is a bug. It is logged and made anyway, so that the
// status stays truthful.
func (d *directory) enter(to State, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.enterLocked(to, err)
}

func (d *directory) enterLocked(to State, err error) {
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

// awaitReady waits until the directory serves requests, or is in a state for which stopAt returns true.
func (d *directory) awaitReady(ctx context.Context, stopAt func(State) bool) (*openDirectory, error) {
	for {
		d.mu.Lock()
		state, l, err, changed := d.state, d.opened, d.err, d.changed
		d.mu.Unlock()
		switch {
		case state.serves():
			return l, nil
		case stopAt(state):
			return nil, err
		}
		select {
		case <-changed:
		case <-d.dir.Ended():
			return nil, writer.ErrClosed
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// current returns the opening that serves requests now.
func (d *directory) current() (*openDirectory, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state.serves() && !d.opened.ended() {
		return d.opened, nil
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

func (d *directory) becameReady(l *openDirectory) {
	d.mu.Lock()
	d.opened = l
	d.openings++
	d.full = nil
	d.shortage.update(false, time.Now())
	d.mu.Unlock()
	d.dir.NoteAt("", events.Opened, l.claim.Load().Mark, string(l.claim.Load().Reason))
	d.enter(Ready, nil)
	d.dir.Log.Info("directory is ready", "tag", l.claim.Load().Tag, "position", l.claim.Load().Mark.Position.String())
}

// setFull records why there is no space for changes, or nil when there is again. It publishes the start of a shortage
// at once. [spaceMonitor] publishes the end, once the space has lasted.
func (d *directory) setFull(why error) {
	d.mu.Lock()
	d.full = why
	report := d.shortage.update(why != nil, time.Now())
	d.mu.Unlock()
	if report {
		d.dir.Stir.Notify()
		d.dir.Log.Error("journal is full; writers wait", "error", why)
		d.dir.Note(events.JournalFull, "")
	}
}

// wrap prefixes an error with the directory's name.
func (d *directory) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("directory %s: %w", d.dir.Name, err)
}
