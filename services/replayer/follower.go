package replayer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/beat"
	"tidemark/internal/feed"
	"tidemark/internal/holder"
	"tidemark/internal/replica"
	"tidemark/internal/tail"
)

// Back-off between tries to follow, doubling from the first to the last: replay is to go on
// soon after a link is back. reopenLast is the last between tries to open this node's own
// copy; retryStuck is how often a directory asks again that only an operator can help.
const (
	retryFirst = 250 * time.Millisecond
	retryLast  = 750 * time.Millisecond
	reopenLast = 5 * time.Second
	retryStuck = 10 * time.Second
)

// follower is one directory that this node was told to follow.
type follower struct {
	service *Service
	dir     *holder.Directory
	asked   request // the newest resync that is in force
	// disconnected is set once the owner's journal waits for this copy no more.
	disconnected atomic.Bool
	twice        atomic.Bool   // another copy follows in this one's name
	keepAll      atomic.Bool   // keep what was received before letting go
	epoch        atomic.Uint64 // of the assignment
	inLine       inLine        // to be copied whole
	rate         *rate         // of what is taken from sources
	verifying    atomic.Bool   // a comparison is under way
	opened       chan struct{} // closed when the node's own copy was opened
	closeErr     error         // why the copy was not closed in order; known once ended

	mu     sync.Mutex // over what is between here and the next empty line
	own    *ownCopy   // nil while it is not open
	state  State
	err    error
	source *source    // nil while there is none
	last   *source    // the one that was followed last
	left   tail.Marks // how far the copy had come when it was closed
	// closedAs is what the copy amounted to when it was closed at the end; nil before.
	closedAs *events.DirectoryMeasured
	paused   bool // it stands still
	head     *events.HeadAdvanced
	level    time.Time // when this copy was last seen to be level with its source
	began    time.Time
	retry    retry
	headAt   time.Time // when the primary was heard last, perhaps by an earlier process; or when the following began
	// feed tells heads while a source feeds, and toldAt is when the newest came.
	feed    *feed.Feed
	toldAt  time.Time
	coming  *feed.Feed // what the journal comes by; nil: by no feed
	echo    bool       // the newest head has of the primary only what this site has said
	raised  alarms
	headOf  string     // whose site's head it is
	named   string     // the primary that a relay named last: one that has lost it names none
	split   *api.Split // how this copy's history and its source's have parted; nil: they have not
	splitAt time.Time  // when that was seen last
	noted   State      // the state of which listeners were told last that only an operator can help
	// splitFrom is the site that listeners were told last of a split brain with; recalled is set
	// once it was looked what an earlier process told them.
	splitFrom string
	recalled  bool
	full      error                // why there is no room here for what comes; nil while there is
	progress  *meter               // of what is being copied, nil while nothing is
	reading   bool                 // the source's journal is read, after what had to be copied
	unread    *events.HeadAdvanced // the newest head of the source that is followed now
	verified  *verified            // nil: never since this process started
	tally     tally
	caught    catchUp

	// hold names what held the source's layers together when they were copied last; zero:
	// nothing is known of it. Only follow uses it.
	hold uint64

	// kept is what was kept last of a source's journal; only following uses it.
	kept place
	// begun is what had come of a message when a feed ended; only following uses it.
	begun feed.Part

	// aheadSince is since when the source's heads name a tag whose claim has not come;
	// only hear uses it.
	aheadSince time.Time
	missed     atomic.Bool // such a claim did not come in time
}

func newFollower(s *Service, r *events.AcquireRequested) *follower {
	f := &follower{
		service: s,
		dir:     holder.NewDirectory(s.shared, r),
		asked:   request{r.Resync, r.KeepRefused, r.Elsewhere, r.History},
		opened:  make(chan struct{}),
		state:   Stopped,
		rate:    newRate(0),
		headAt:  time.Now(),
		began:   time.Now(),
	}
	f.dir.Mark = func() events.Mark { return f.marks().Applied }
	f.epoch.Store(r.Epoch)
	return f
}

// Run follows until ctx ends. A copy that fails is opened again from its last
// checkpoint; one that never opened ends the follower, and policy asks again.
func (f *follower) Run(ctx context.Context) {
	stop, err := f.dir.ServeStatus(ctx, f.status)
	if err != nil {
		f.enter(Errored, err)
		return
	}
	defer stop()
	defer f.releaseSlot()
	var keeping sync.WaitGroup
	defer keeping.Wait()
	keepCtx, end := context.WithCancel(context.WithoutCancel(ctx)) // until the copy is closed
	defer end()
	keeping.Go(func() { f.keepRate(keepCtx) })
	keeping.Go(func() { f.watch(keepCtx) })
	keeping.Go(func() { f.measure(keepCtx) })
	wait := retryFirst
	for ctx.Err() == nil {
		err := f.live(ctx)
		f.putDown(ctx.Err() != nil)
		if ctx.Err() != nil {
			f.closed(err)
			break
		}
		if errors.Is(err, errRewound) || errors.Is(err, errReplaced) {
			f.enter(Stopped, nil)
			continue
		}
		if f.outdated(err) {
			f.dir.Log.Warn("this node's copy is no longer, or not yet, one of the site's journal; a new one is prepared", "reason", err)
			if f.resyncBroken(ctx, err) || ctx.Err() != nil {
				f.enter(Stopped, nil)
				continue
			}
		}
		err = f.remedied(err)
		f.enter(Errored, err)
		if f.dir.Tenure.Over() {
			f.fenced(ctx, err)
			break
		}
		if errors.Is(err, errStartOver) || errors.Is(err, replica.ErrAstray) {
			f.dir.Log.Warn("the first sync starts over", "error", err)
			if err := replica.Empty(f.service.deps.FS, f.dir.Folder()); err == nil {
				f.enter(Stopped, nil)
				continue
			}
		}
		f.dir.Log.Error("this node's copy failed", "error", err)
		f.failed(err)
		f.dir.NoteFailed(err)
		if f.resyncBroken(ctx, err) {
			f.enter(Stopped, nil)
			continue
		}
		if !f.everOpened() || ctx.Err() != nil {
			break
		}
		beat.Sleep(ctx, wait)
		wait = min(2*wait, reopenLast)
		f.enter(Stopped, err)
	}
	f.enter(Stopped, nil)
}

// putDown keeps what is known of the copy that has just been closed; for good: it is measured once more.
func (f *follower) putDown(forGood bool) {
	var last *events.DirectoryMeasured
	if forGood {
		last, _ = f.measured()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closedAs = last
	if f.own != nil {
		f.left = f.own.Tail.Marks()
	}
	f.own, f.source = nil, nil
}

// fenced says that another node may have the directory now: nothing is followed, applied or
// said here any more. It is shown until the agent lets go of it, or it is acquired anew.
func (f *follower) fenced(ctx context.Context, err error) {
	f.enter(Errored, err)
	f.dir.NoteFenced(err)
	if f.everOpened() {
		<-ctx.Done()
	}
}

// closed notes that the copy could not be let go of in order. What its journal holds is
// replayed when it is opened again.
func (f *follower) closed(err error) {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, errRewound) || errors.Is(err, errReplaced) {
		return
	}
	f.closeErr = err
	f.dir.Log.Error("this node's copy was not closed in order", "error", err)
}

// live opens this node's copy, follows with it, and closes it.
func (f *follower) live(ctx context.Context) (err error) {
	own, err := f.open(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, own.Close()) }()
	return own.Tail.While(ctx, func(ctx context.Context) error {
		if err := own.Tail.Replay(ctx); err != nil {
			return err
		}
		return f.serve(ctx, own)
	})
}

// serve answers for the copy and follows with it until ctx ends; what was received is
// safe when it returns.
func (f *follower) serve(ctx context.Context, own *ownCopy) error {
	stop, err := f.dir.Serve(ctx, f.handlers(own)...)
	if err != nil {
		return err
	}
	defer stop()
	// What was prepared beside the copy stays only if it is still wanted.
	if !f.resyncDue(own.Replica) && !f.service.settings(f.dir.ID).AutoResync {
		if err := replica.Drop(f.service.deps.FS, f.dir.Folder()); err != nil {
			return err
		}
	}
	if !own.Replica.Complete() {
		f.tellUnfinished(ctx)
	}
	f.became(own)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group, inner := errgroup.WithContext(ctx)
	own.Tend(inner, group, func(head *events.HeadAdvanced, now time.Time) { head.Origin = f.origin(own, now) })
	group.Go(func() error { return own.replay(inner) })
	group.Go(func() error { return f.tendTrash(inner, own) })
	ended := f.unlessPaused(inner, func(ctx context.Context) error {
		err := f.followAll(ctx, own)
		if err == nil {
			f.enter(Stopped, nil)
		}
		return err
	})
	own.End()
	cancel()
	return errors.Join(ended, group.Wait(), f.finish(context.WithoutCancel(ctx), own))
}

// followAll follows the directory's source, whichever site that is, until ctx ends. It
// returns an error only if the copy is of no use as it is open: errStartOver, errRewound,
// errReplaced.
func (f *follower) followAll(ctx context.Context, own *ownCopy) error {
	if f.resyncDue(own.Replica) {
		resync := f.resyncHealthy
		if own.unsynced() {
			resync = f.resyncEmpty
		}
		if err := resync(ctx, own); err != nil || ctx.Err() != nil {
			return err
		}
	}
	if f.remainsDisconnected(own) {
		return f.disconnect(ctx, own, errDisconnected)
	}
	wait := retryFirst
	for ctx.Err() == nil {
		started := time.Now()
		err := f.follow(ctx, own)
		f.setSource(nil)
		if ctx.Err() != nil || !errors.Is(err, errLookAgain) {
			f.releaseSlot()
		}
		if errors.Is(err, errRewound) { // the copy must not be gone on with as it is open
			return err
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is how it ends
		}
		if errors.Is(err, errStartOver) || f.dir.Tenure.Over() {
			return err
		}
		if errors.Is(err, errSlot) {
			continue
		}
		if f.resyncDue(own.Replica) && f.useless(err) {
			return fmt.Errorf("a resync was asked for: %w: %w", err, errStartOver)
		}
		if errors.Is(err, errDisconnected) || errors.Is(err, tail.ErrTrimmed) && f.resyncsItself(ctx, own) == nil {
			return f.disconnect(ctx, own, err)
		}
		if time.Since(started) > retryLast {
			wait = retryFirst
		}
		if !errors.Is(err, errLookAgain) {
			beat.Sleep(ctx, jittered(f.classify(ctx, err, wait)))
			wait = min(2*wait, retryLast)
		}
		f.enter(Stopped, err)
	}
	return nil
}

// finish makes what was kept safe.
func (f *follower) finish(ctx context.Context, own *ownCopy) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if f.keepAll.Load() {
		if err := f.keepReceived(ctx, own); err != nil {
			return err
		}
	}
	return own.Tail.Sync(ctx)
}

// jittered returns a duration between half of d and d, so that many who wait for the same do not
// all come at once.
func jittered(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }
