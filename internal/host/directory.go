package host

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/host/guests"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

// Directory is a directory that is assigned to this node, in any role. It outlives the openings of its [Copy].
type Directory struct {
	Service *Service
	ID      events.DirectoryID // the directory's ID at this site
	Name    events.DirectoryName
	Log     *slog.Logger
	Token   *FencingToken
	// Mark returns the mark for lifecycle events that are emitted without one. It may be nil.
	Mark func() events.Mark
	// Cancel stops the directory's [Runner]. [Directories.Start] sets it.
	Cancel context.CancelFunc
	// Drill is set if the directory is a clone of a replica, or of a plan's drill.
	Drill bool
	// Wakeup is notified whenever the directory's background tasks may have work. See the package comment.
	Wakeup *wait.Signal
	// Guests has the reports of hypervisors.
	Guests guests.Reports

	seat       events.SeatID
	clonedFrom *events.Source
	ended      chan struct{}
	// abandoned is canceled, by abandon, when the service gives up a runner that has not ended. See
	// [Directories.StopWithin].
	abandoned context.Context //nolint:containedctx // a signal for context.AfterFunc
	abandon   context.CancelFunc

	copyJobs sync.Mutex // ensures that only one of two concurrent callers ends an interrupted job
	reported reportedCondition
	repairs  repair.Tally
}

// NewDirectory returns the directory for an acquire request.
func NewDirectory(s *Service, r *events.AcquireRequested) *Directory {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	abandoned, abandon := context.WithCancel(context.Background())
	return &Directory{
		Service: s, ID: r.Directory, Name: name, Log: s.Log.With("directory", name.String()),
		Token: s.FencingToken(r.Assignment), Wakeup: s.Followers.Positions.Signal(r.Directory),
		Drill: r.ClonedFrom != nil && r.ClonedFrom.Drill, clonedFrom: r.ClonedFrom,
		seat: r.Seat(), ended: make(chan struct{}), abandoned: abandoned, abandon: abandon,
	}
}

// IsPlanClone reports whether the directory was made for the drill of a recovery plan.
func (d *Directory) IsPlanClone() bool { return d.clonedFrom.DrillPlan() != "" }

// Ended is closed when the directory's [Runner] has returned.
func (d *Directory) Ended() <-chan struct{} { return d.ended }

// Abandoned reports whether the [Runner] was abandoned. The node's next seat is then responsible for its files.
func (d *Directory) Abandoned() bool { return d.abandoned.Err() != nil }

// AlsoWhenAbandoned returns a function that calls stop. It also arranges for stop to be called if the service abandons
// the directory's [Runner] because it does not end in time. In all, stop runs at most once.
func (d *Directory) AlsoWhenAbandoned(stop func()) func() {
	stop = sync.OnceFunc(stop)
	forget := context.AfterFunc(d.abandoned, stop)
	return func() {
		forget()
		stop()
	}
}

// Folder returns the folder of this node's copy.
func (d *Directory) Folder() string { return d.Service.Node.ReplicaDir(d.ID) }

// Stream describes this site's journal of the directory. A maxBytes of zero means no limit.
func (d *Directory) Stream(maxBytes int64) events.Stream {
	return events.Stream{
		Name:     events.JournalStream(d.Name, d.ID),
		Subjects: []string{events.JournalSubject(d.Service.Node.Site.Name, d.ID) + ".>"},
		MaxBytes: maxBytes,
	}
}

// Position returns the record with which this node's copy reports its commit position. It does not publish it.
func (d *Directory) Position(role events.Role, committed events.Mark) events.PositionCommitted {
	return events.PositionCommitted{
		Directory: d.ID, Client: d.Service.Followers.Self(), Site: d.Service.Node.Site.UUID, Role: role,
		State: events.ClientConnected, Mark: committed, At: events.InstantOf(time.Now()),
	}
}

// Status returns the part of the directory's status that needs no open copy. See [Copy.Describe].
func (d *Directory) Status(role events.Role) api.Status {
	return api.Status{
		ID: d.ID, Name: d.Name.String(), Node: d.Service.Node.Name, Role: role, Durability: d.Service.Durability, Followers: []api.Follower{},
		BadBlocks: d.BadBlocks(nil), DrillPlan: d.clonedFrom.DrillPlan(), Now: events.InstantOf(time.Now()),
		Guest: d.Guests.Status(guests.Stored{}, role, time.Now()),
	}
}

// Serve serves requests about the directory, at the subjects of its seat, until stop is called. The handlers also stop
// if the service abandons the directory's [Runner] because it hangs. All handlers must therefore be served through this
// method, or else an abandoned runner could reply in place of the next host.
func (d *Directory) Serve(ctx context.Context, handlers ...rpc.Handler) (stop func(), err error) {
	stop, err = d.Service.Requests.Serve(ctx, d.Log, d.Wakeup.Notify, api.AtSeat(d.seat, handlers)...)
	if err != nil {
		return nil, err
	}
	return d.AlsoWhenAbandoned(stop), nil
}

// ServeStatus serves the directory's status and takes reports on its guest, in any state, until stop is called.
func (d *Directory) ServeStatus(ctx context.Context, status func(context.Context) (api.Status, error)) (stop func(), err error) {
	describe := func(ctx context.Context, _ api.Nothing) (api.Status, error) { return status(ctx) }
	hear := func(_ context.Context, r api.GuestReport) (api.Nothing, error) {
		d.Guests.Hear(r, time.Now())
		return api.Nothing{}, nil
	}
	return d.Serve(ctx, api.DirectoryStatus.Handle(d.ID, describe), api.GuestTell.Handle(d.ID, hear))
}

// Emit emits a lifecycle event of the directory; see [eventlog.Outbox]. Nothing depends on its delivery.
func (d *Directory) Emit(what events.Lifecycle, detail string) { d.EmitAbout("", what, detail) }

// EmitAbout is Emit for an event about an image, a follower of the journal, or another site.
func (d *Directory) EmitAbout(with string, what events.Lifecycle, detail string) {
	var mark events.Mark
	if d.Mark != nil {
		mark = d.Mark()
	}
	d.EmitAt(with, what, mark, detail)
}

// EmitAt is EmitAbout with an explicit mark. stored is closed when the event is stored or dropped.
func (d *Directory) EmitAt(with string, what events.Lifecycle, mark events.Mark, detail string) (stored <-chan struct{}) {
	return d.Service.Events.Emit(d.event(with, what, mark, events.InstantOf(time.Now()), detail))
}

// EmitOnce is EmitAt for an event at a given time that may have been emitted before. See [eventlog.Outbox.EmitOnce].
func (d *Directory) EmitOnce(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) {
	d.Service.Events.EmitOnce(d.event(with, what, mark, at, detail))
}

func (d *Directory) event(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) events.LifecycleNoted {
	return events.LifecycleNoted{
		Directory: d.ID, Pool: d.Name.Pool, Path: d.Name.Path, What: what, With: with, Mark: mark, Detail: detail,
		Node: d.Service.Node.Name, At: at,
	}
}

// EmitFenced logs and emits that another node may have taken over the directory.
func (d *Directory) EmitFenced(err error) {
	d.Log.Error("fenced", "error", err)
	d.Emit(events.Fenced, err.Error())
}

// EmitFailed emits that the copy has failed, and a second event if its journal has lost entries.
func (d *Directory) EmitFailed(err error) {
	d.Emit(events.Failed, err.Error())
	if errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrRolledBack) || errors.Is(err, ring.ErrLost) {
		d.Emit(events.LostTail, err.Error())
	}
}

// Ongoing reports whether a lifecycle event was emitted at this site, perhaps by an earlier host, and no later event
// has ended it. The parameter with names the other party of the event, such as an image, a follower or a site. It
// reports false if the LIFECYCLE stream cannot be read.
func (d *Directory) Ongoing(ctx context.Context, with string, what events.Lifecycle) bool {
	ongoing, err := eventlog.Ongoing(ctx, d.Service.Bus, events.LifecycleNoted{Directory: d.ID, What: what, With: with})
	if err != nil && ctx.Err() == nil {
		d.Service.Log.Warn("cannot determine whether an event is ongoing", "what", string(what), "error", err)
	}
	return ongoing
}

// Damage returns the watch that reports damage to the directory's copy.
func (d *Directory) Damage() DamageWatch {
	return DamageWatch{Log: d.Log, Emit: d.EmitAbout, Wakeup: d.Wakeup}
}

// Runner hosts one directory in the role of its service.
type Runner interface {
	comparable
	Directory() *Directory
	// Run hosts the directory until ctx ends.
	Run(ctx context.Context)
}

// ReopenLoop repeats an attempt to open a copy and serve with it, and paces the attempts that fail.
type ReopenLoop struct {
	Backoff wait.Backoff
	// ResetAfter is how long an attempt must last to reset Backoff and Failures. Zero means that no attempt does.
	ResetAfter time.Duration
	// Failures counts the failures in a row. Run only resets it; classify increments it, because not every error is the
	// copy's fault.
	Failures int
}

// Run calls attempt repeatedly, and passes each result to classify, which decides whether and when the next attempt
// starts. It returns when classify stops the loop or ctx ends. An attempt that ctx interrupts is classified too.
func (l *ReopenLoop) Run(ctx context.Context, attempt func(context.Context) error, classify func(context.Context, error) Decision) {
	for again := true; again && ctx.Err() == nil; {
		began := time.Now()
		err := attempt(ctx)
		if l.ResetAfter > 0 && time.Since(began) > l.ResetAfter {
			l.Backoff.Reset()
			l.Failures = 0
		}
		next := classify(ctx, err)
		again = next.again
		if next.await != nil {
			next.await(l.Backoff.Next())
		}
	}
}

// Decision is what a [ReopenLoop] does after an attempt.
type Decision struct {
	again bool
	await func(delay time.Duration)
}

// StopReopening ends the loop.
func StopReopening() Decision { return Decision{} }

// ReopenNow starts the next attempt at once, and leaves the backoff as it is.
func ReopenNow() Decision { return Decision{again: true} }

// ReopenAfter starts the next attempt when await, which is given the backoff's next delay, has returned.
func ReopenAfter(await func(delay time.Duration)) Decision {
	return Decision{again: true, await: await}
}

// Directories is the set of directories that a service hosts. Each runs in its own goroutine.
type Directories[R Runner] struct {
	mu      sync.Mutex
	ctx     context.Context //nolint:containedctx // of the service: a directory outlives the request that acquires it
	runners map[events.DirectoryID]R
	running sync.WaitGroup
}

// Begin allows directories to be started. They stop when ctx ends, and wait blocks until all have stopped.
func (s *Directories[R]) Begin(ctx context.Context) (wait func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx = ctx
	s.runners = map[events.DirectoryID]R{}
	return s.running.Wait
}

// Context returns the context passed to Begin.
func (s *Directories[R]) Context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ctx
}

// Go runs work in a goroutine that may outlive its directory. The wait function of Begin waits for it too.
func (s *Directories[R]) Go(work func()) { s.running.Go(work) }

// AwaitClosed waits for the directories if the service is ending, and returns at once if it is not.
func (s *Directories[R]) AwaitClosed() {
	if s.Context().Err() != nil {
		s.running.Wait()
	}
}

// Start runs and returns the runner that create returns. If the directory is already hosted, it returns the existing
// runner, which continues under the new assignment.
func (s *Directories[R]) Start(a events.Assignment, create func() R) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, held := s.runners[a.Directory]; held {
		r.Directory().Token.Renew(a)
		return r
	}
	r := create()
	d := r.Directory()
	var ctx context.Context
	ctx, d.Cancel = context.WithCancel(s.ctx)
	s.runners[d.ID] = r
	s.running.Go(func() {
		defer close(d.ended)
		r.Run(ctx)
	})
	return r
}

// Stop cancels a runner, waits for it, and removes it. A runner that has replaced it is not affected.
func (s *Directories[R]) Stop(r R) {
	d := r.Directory()
	d.Cancel()
	<-d.ended
	s.remove(r)
}

// StopWithin cancels and removes a runner that may hang on disk I/O, and reports whether the runner has ended within
// timeout. A runner that has not ended is abandoned: it serves no more requests, its fencing token is revoked, and its
// files stay locked until it ends. The caller must ensure that the runner receives no more input.
func (s *Directories[R]) StopWithin(r R, timeout time.Duration) (ended bool) {
	d := r.Directory()
	d.Cancel()
	defer s.remove(r)
	select {
	case <-d.ended:
		return true
	case <-time.After(timeout):
		d.Log.Error("the copy here does not close, and is abandoned; the journal has all that was acknowledged")
		d.abandon()
		d.Token.revoke()
		return false
	}
}

func (s *Directories[R]) remove(r R) {
	d := r.Directory()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runners[d.ID] == r {
		delete(s.runners, d.ID)
	}
}

// Get returns the runner of a directory, or the zero value if the directory is not hosted.
func (s *Directories[R]) Get(id events.DirectoryID) R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runners[id]
}

// All returns the runners, in no order.
func (s *Directories[R]) All() []R {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq(make([]R, 0, len(s.runners)), maps.Values(s.runners))
}

// Local is where a site stores the content of a directory's local images: a journal, and a store at one node.
type Local struct {
	Folder string // the store's folder
	Stream string

	dir *Directory
}

// Local returns the location of the directory's local images.
func (d *Directory) Local() Local {
	return Local{Folder: store.LocalDir(d.Folder()), Stream: events.LocalStream(d.Name, d.ID), dir: d}
}

// Exists reports whether this node has the folder.
func (l Local) Exists() (bool, error) { return l.dir.Service.FS.Exists(l.Folder) }

// Drop deletes the journal and the store of the directory's local images, if they exist. The store's folder is deleted
// last, so that after a crash the folder shows that something is left to delete.
func (l Local) Drop(ctx context.Context) error {
	if err := l.dir.Token.Check(ctx); err != nil {
		return err
	}
	if err := l.dir.Service.Bus.RemoveLog(ctx, l.Stream); err != nil {
		return err
	}
	return store.DropLocal(l.dir.Service.FS, l.dir.Folder())
}

// AnotherPrimary is why local images are emptied at a fail-over.
const AnotherPrimary = "another site has become primary"

// Discard deletes the content of the directory's local images, as [Local.Drop] does. Users may miss that content, so if
// there was any, Discard logs it and emits an event with the reason why.
func (l Local) Discard(ctx context.Context, why string) error {
	exists, err := l.Exists()
	if err != nil {
		return err
	}
	_, stateErr := l.dir.Service.Bus.State(ctx, l.Stream)
	hadContent := exists || !errors.Is(stateErr, bus.ErrNotFound)
	if err := l.Drop(ctx); err != nil {
		return err
	}
	if hadContent {
		l.dir.Log.Warn("the content of local images was dropped", "reason", why)
		l.dir.EmitAt("", events.LocalDropped, events.Mark{}, why)
	}
	return nil
}

// Health is the condition of a copy, with the cause if it is not healthy. The zero value means unknown.
type Health struct {
	Condition events.Condition
	Cause     error
	// Damaged and Failing qualify a healthy copy; see [events.CopyReported].
	Damaged bool
	Failing error
}

// Faulty returns the health of a copy that is faulty because of cause.
func Faulty(cause error) Health { return Health{Condition: events.CopyFaulty, Cause: cause} }

// reportedCondition is the condition that the host last published for its copy.
type reportedCondition struct {
	mu               sync.Mutex // held while publishing, so that POSITIONS and this struct agree on the newest condition
	condition        events.Condition
	damaged, failing bool
}

// Report publishes the health of this node's copy to the POSITIONS stream, under the fencing token. It does nothing if
// the condition is unknown (empty) or unchanged. After an error, the next call always publishes, because the stream may
// hold either the old or the new condition.
func (d *Directory) Report(ctx context.Context, h Health) error {
	if h.Condition == "" {
		return nil
	}
	d.reported.mu.Lock()
	defer d.reported.mu.Unlock()
	failing := h.Failing != nil
	if d.reported.condition == h.Condition && d.reported.damaged == h.Damaged && d.reported.failing == failing {
		return nil
	}

	d.reported.condition = "" // unknown until the publish has succeeded
	f := &events.CopyReported{
		Directory: d.ID, Client: d.Service.Followers.Self(), Node: d.Service.Node.Name,
		Condition: h.Condition, Damaged: h.Damaged, At: events.InstantOf(time.Now()),
	}
	if h.Failing != nil {
		f.Failing = h.Failing.Error()
	}
	if h.Cause != nil {
		f.Error = h.Cause.Error()
	}
	if err := d.Token.Publish(ctx, f); err != nil {
		return err
	}
	d.reported.condition = h.Condition
	d.reported.damaged = h.Damaged
	d.reported.failing = failing
	return nil
}
