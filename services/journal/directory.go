package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/host"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/attach"
	"tidemark/services/journal/internal/freeze"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// The backoff between attempts to reopen a failed directory.
const (
	reopenBackoffFirst = 250 * time.Millisecond
	localBackoffFirst  = 500 * time.Millisecond // for its local journal
	reopenBackoffMax   = 30 * time.Second
)

// directory is a directory that this node has acquired. It is reopened after each failure, until it is released.
type directory struct {
	*dirResources
	reason events.TagReason // for the first claim
	rescue rescue
	health health
	// admitting is set while an opening admits gateways and programs, which begins before it is ready.
	admitting atomic.Pointer[attach.Server]
	// closeErr is why closing could not make the accepted changes safe. It is valid once the directory has ended.
	closeErr error

	mu       sync.Mutex
	state    State
	err      error          // the latest failure; cleared on becoming ready
	opened   *openDirectory // the latest opening that became ready
	openings int            // how many openings have become ready
	changed  wait.Signal    // fires when state changes
	full     error          // why there is no space for changes, or nil
	shortage shortage
	closing  closingEvent
}

// dirResources is what the successive openings of one directory share. It has none of the directory's state.
type dirResources struct {
	*environment
	featureState
	dir         *host.Directory
	above       events.Tag     // see [events.AcquireRequested]
	source      *events.Source // of a clone
	lease       *lease.Lease   // of the incarnation that acquired the directory
	sessions    *ops.Sessions
	unclosed    *freeze.Unclosed
	peerCopies  *peerCopies
	copies      copies
	replacement replacement
}

func newDirectory(s *Service, r *events.AcquireRequested) *directory {
	dir := host.NewDirectory(s.shared, r)
	res := &dirResources{
		environment:  s.environment,
		featureState: s.newFeatureState(dir),
		dir:          dir,
		above:        r.Above,
		source:       r.ClonedFrom,
		lease:        s.lease.Load(),
		sessions:     ops.NewSessions(),
		unclosed:     freeze.NewUnclosed(dir.Service.FS, dir.Folder(), dir.Log),
		peerCopies:   newPeerCopies(dir),
		copies:       copies{overrides: s.overrides, followers: s.followers, site: s.deps.Node.Site.UUID, id: r.Directory},
		replacement:  replacement{forced: events.ClaimNote{Replaces: r.Replace}},
	}
	return &directory{
		dirResources: res,
		reason:       firstReason(r),
		rescue:       rescue{pending: r.Rescued, reset: r.Reset},
		health:       health{res: res},
		state:        Closed,
	}
}

// Run opens the directory and serves it until ctx ends. When it returns, all acknowledged changes are safe, unless
// closeErr is set.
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

// keepOpen opens the directory, and reopens it after each failure, until ctx ends. If another writer takes the
// directory over, the directory is not reopened, and stays in the state Fenced until ctx ends. reason is the reason
// that the first claim of a tag records.
func (d *directory) keepOpen(ctx context.Context, reason events.TagReason) {
	loop := host.ReopenLoop{Backoff: wait.Backoff{First: reopenBackoffFirst, Max: reopenBackoffMax}, ResetAfter: reopenBackoffMax}
	attempt := func(ctx context.Context) error {
		d.enter(Opening, nil)
		err := d.openAndServe(ctx, reason)
		if errors.Is(err, store.ErrNoRestorePoint) {
			err = d.openBeforeRestore(ctx, reason, err)
		}
		if resettable(err) && d.pendingRescue().reset {
			err = d.openWithoutJournal(ctx, reason)
		}
		return err
	}
	loop.Run(ctx, attempt, func(ctx context.Context, err error) host.Decision {
		switch {
		case ctx.Err() != nil:
			d.end(err)
			return host.StopReopening()
		case isFenced(err) && !d.stoppedByStray(ctx, err):
			d.enterFenced(err)
			<-ctx.Done()
			return host.StopReopening()
		}
		loop.Failures++
		d.health.reportEnded(ctx, err)
		err = d.withRemedies(err)
		return host.ReopenAfter(func(delay time.Duration) {
			d.enterFailed(err, afterFailure(loop.Failures), delay)
			reason = d.nextReason(reason)
			if journalGivenUp := d.awaitReopen(ctx, delay, err); journalGivenUp {
				reason = events.TagLost
			}
		})
	})
}

// isFenced reports whether an error means that another writer has the directory.
func isFenced(err error) bool {
	return errors.Is(err, bus.ErrOvertaken) || errors.Is(err, applier.ErrFenced)
}

func (d *directory) enterFenced(err error) {
	if !errors.Is(err, applier.ErrFenced) {
		err = fault.New(fault.Fenced, "another writer has taken the directory over: %w", err)
	}
	d.enter(Fenced, err)
	d.dir.EmitFenced(err)
}

func (d *directory) enterFailed(err error, state State, delay time.Duration) {
	d.enter(state, err)
	d.dir.Log.Error("directory failed; it will be opened again", "error", err, "wait", delay)
	d.dir.EmitFailed(err)
}

// end moves the directory to the state Closed. err is non-nil if the last opening could not make its accepted changes
// durable. end stores that error in closeErr, for the caller that stops the directory. If the last opening had no error
// or was only canceled, end stores the error of an earlier opening instead, unless the directory has been ready again
// since that error.
func (d *directory) end(err error) {
	state, _ := d.stateAndError()
	if state == Closed {
		return
	}
	earlier := d.pendingFailure()
	if earlier != nil && (err == nil || errors.Is(err, context.Canceled)) {
		err = earlier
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

// pendingFailure returns the last error of a directory that has served requests and has failed since. Such a failure
// may have left accepted changes that are not durable. The result is nil once the directory is ready again, because
// each opening syncs the whole journal. It is also nil for a fenced directory, because the new owner is responsible for
// the journal.
func (d *directory) pendingFailure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.openings == 0 || d.state == Fenced {
		return nil
	}
	return d.err
}

func (d *directory) stateAndError() (State, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state, d.err
}

// enterStopping moves a serving directory to the state Stopping, after a brief wait for the Closing event.
func (d *directory) enterStopping() {
	if state, _ := d.stateAndError(); state.serves() {
		d.announceClosingAndWait()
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

// nextReason returns the reason for the next opening's claim. It keeps reason until an opening has become ready.
// Otherwise the retry of a refused promotion would be an ordinary opening, and skip the promotion's checks.
func (d *directory) nextReason(reason events.TagReason) events.TagReason {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.openings > 0 {
		return events.TagOpened
	}
	return reason
}

// enter changes the state, and records err if it is not nil. A transition that is not in the table is a bug: it is
// reported in the server's log and made anyway, so that the status stays truthful.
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
	d.changed.Notify()
}

// awaitReady waits until the directory serves requests, and returns that opening. In a state for which stopAt returns
// true, it returns the directory's last error instead.
func (d *directory) awaitReady(ctx context.Context, stopAt func(State) bool) (*openDirectory, error) {
	for {
		d.mu.Lock()
		state := d.state
		od := d.opened
		err := d.err
		changed := d.changed.Watch()
		d.mu.Unlock()
		switch {
		case state.serves():
			return od, nil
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

// current returns the opening that serves requests, or an error with the code NotReady.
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

// becameReady makes an opening the one that serves requests, enters the state Ready, and publishes that.
func (d *directory) becameReady(od *openDirectory) {
	d.mu.Lock()
	d.opened = od
	d.openings++
	d.full = nil
	d.shortage.update(false, time.Now())
	d.mu.Unlock()
	d.dir.EmitAt("", events.Opened, od.claim.Load().Mark, string(od.claim.Load().Reason))
	d.enter(Ready, nil)
	d.dir.Log.Info("directory is ready", "tag", od.claim.Load().Tag, "position", od.claim.Load().Mark.Position.String())
}

// setFull records why there is no space for changes, or nil once there is space again. It publishes the start of a
// shortage at once. [spaceMonitor] publishes the end, after spaceGrace.
func (d *directory) setFull(why error) {
	d.mu.Lock()
	d.full = why
	report := d.shortage.update(why != nil, time.Now())
	d.mu.Unlock()
	if report {
		d.dir.Wakeup.Notify()
		d.dir.Log.Error("journal is full; writers wait", "error", why)
		d.dir.Emit(events.JournalFull, "")
	}
}

func (d *directory) wrap(err error) error {
	if err == nil {
		return nil
	}
	return prose.About(d.dir.Name.String(), err)
}

// announceClosing publishes the event that the directory is about to close, once for each opening. The returned channel
// is closed when the event has been stored or dropped. The channel is nil if the directory is not serving requests.
func (d *directory) announceClosing() (stored <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.state.serves() || d.opened == nil {
		return nil
	}
	if d.closing.opened != d.opened {
		committed := d.opened.Applier.Marks().Committed
		d.closing = closingEvent{opened: d.opened, stored: d.dir.EmitAt("", events.Closing, committed, "")}
	}
	return d.closing.stored
}

// closingEvent is the Closing event that was published for an opening.
type closingEvent struct {
	opened *openDirectory
	stored <-chan struct{} // closed when the event is stored or dropped
}

// announceClosingAndWait calls announceClosing, and waits briefly until the event is stored.
func (d *directory) announceClosingAndWait() {
	stored := d.announceClosing()
	if stored == nil {
		return
	}
	late := time.NewTimer(d.deps.Timeouts.CloseNotice)
	defer late.Stop()
	select {
	case <-stored:
	case <-late.C:
	}
}

// announceClosed publishes that the directory is closed, if it was ever ready.
func (d *directory) announceClosed() {
	if mark := d.committed(); mark != (events.Mark{}) {
		d.dir.EmitAt("", events.Closed, mark, "")
	}
}

// committed returns the copy's commit mark; zero until an opening has become ready.
func (d *directory) committed() events.Mark {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened == nil {
		return events.Mark{}
	}
	return d.opened.Applier.Marks().Committed
}

// withRemedies adds advice for the operator to the error with which an opening failed. If this node's copy is corrupt,
// or its journal has lost entries, the advice is to continue with the replica of another site. For a journal, the
// advice also offers to give up the lost entries. Restoring the files is a further remedy, which is not mentioned here.
// Any other error gets an explanation only if it means that the disk is full.
func (d *dirResources) withRemedies(err error) error {
	here := hints.Place{Site: d.deps.Node.Site.Name, URL: d.deps.Node.URL, Primary: true}
	switch {
	case resettable(err):
		here.Lost = true
	case fault.CodeOf(err) == fault.Corrupt:
		here.Broken = true
	default:
		return diskspace.WrapFull(err, d.dir.Folder())
	}

	if errors.Is(err, events.ErrFormat) {
		err = fmt.Errorf("%w; a newer version of Tidemark has written it: start that one", err)
	}
	if node := nodeWithCopy(d.dir); here.Lost && node != "" {
		// Following the hints below while that node is only rebooting would lose all entries that were trimmed.
		err = fmt.Errorf("its copy is at node %s: start that, and the directory goes on there; only if that is lost for good: %w",
			node, err)
	}
	replicas := d.replicaSites()
	if len(replicas) > 0 {
		newest := replicas[0]
		others := append([]hints.Place{here}, replicas[1:]...)
		err = hints.Errorf("%w; or `%s` goes on with the replica of site %s", err, hints.Keep(d.dir.Name, newest, others...), newest.Site)
	}
	if here.Lost {
		err = hints.Errorf("%w; or `%s` gives up what the journal lacks", err, hints.Keep(d.dir.Name, here, replicas...))
	}
	return err
}

// nodeWithCopy returns the name of the node of this site that has the newest copy of the directory, so that an error
// can send the operator there. It returns "" if no node has reported a copy, or if this node has ever had a copy
// itself.
func nodeWithCopy(dir *host.Directory) string {
	copies := dir.Service.Followers.Copies(dir.ID)
	if _, had := dir.Service.Followers.Own(dir.ID); had || len(copies) == 0 {
		return ""
	}
	newest := slices.MaxFunc(copies, func(a, b events.PositionCommitted) int { return cmp.Compare(a.Mark.Position, b.Mark.Position) })
	return strings.TrimPrefix(newest.Client, dir.Service.Node.Site.Name+".") // a follower's name is SITE.NODE
}

// replicaSites returns the other sites that follow the directory, the most up-to-date one first.
func (d *dirResources) replicaSites() []hints.Place {
	followers := d.followers.Others(d.dir.ID)
	slices.SortStableFunc(followers, func(a, b events.PositionCommitted) int {
		return cmp.Compare(b.Mark.Position, a.Mark.Position)
	})
	peers := d.followers.Peers.Receivable(d.dir.Name.Pool)
	var found []hints.Place
	for _, c := range followers {
		i := slices.IndexFunc(peers, func(p events.PeerAdded) bool { return p.Peer == c.Site })
		if i >= 0 && !slices.Contains(found, hints.PlaceOf(peers[i])) {
			found = append(found, hints.PlaceOf(peers[i]))
		}
	}
	return found
}
