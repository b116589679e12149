package replayer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/link"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// follower holds one directory: it opens the node's copy, has it follow one source after the other, and decides
// what comes after each failure.
type follower struct {
	Parts

	finder   *finder
	verifier *verifier
	rate     *rate // of what is taken from sources
	pulse    pulse // felt while the directory has copies

	journalBytesMax int64
	keepAll         atomic.Bool   // keep what was received before letting go
	noCopyYet       atomic.Bool   // the last opening found no files for the site's journal
	opened          chan struct{} // closed when the node's own copy was opened
	closeErr        error         // why the copy was not closed in order; known once ended
}

// Config is what the followers of a node share.
type mirrorConfig struct {
	Links           *link.Links
	Queue           *line
	Departures      *departures
	Background      background
	JournalBytesMax int64 // of each journal at this site; zero means no limit
}

// NewFollower returns the follower of a directory that was assigned to this node in epoch.
func NewFollower(dir *directory, epoch uint64, c mirrorConfig) *follower {
	parts, limiter := NewParts(dir, c.Queue, c.Background), newRate(0)
	dir.Mark = func() events.Mark { return parts.standing.marks().Applied }
	parts.slot.SetEpoch(epoch)
	return &follower{
		Parts: parts, rate: limiter, verifier: NewVerifier(dir, parts.standing),
		finder:          &finder{Parts: parts, rate: limiter, links: c.Links, departures: c.Departures, background: c.Background},
		journalBytesMax: c.JournalBytesMax, opened: make(chan struct{}),
	}
}

// Opened returns a channel that is closed when the node's copy has been opened for the first time.
func (f *follower) Opened() <-chan struct{} { return f.opened }

// SetKeepAll sets whether the follower, when it stops, also stores the messages that the source has not reported safe.
func (f *follower) SetKeepAll(keepAll bool) { f.keepAll.Store(keepAll) }

// CloseErr returns why the copy was not closed cleanly, or nil. It is valid once the follower has stopped.
func (f *follower) CloseErr() error { return f.closeErr }

// Run follows until ctx ends. A copy that fails is opened again from its last
// checkpoint; one that never opened ends the follower, and policy asks again.
func (f *follower) Run(ctx context.Context) {
	stop, err := f.dir.ServeStatus(ctx, f.standing.status)
	if err != nil {
		f.standing.enter(Errored, err)
		return
	}
	defer stop()
	stopJobs, err := f.dir.Serve(ctx, f.jobHandlers()...)
	if err != nil {
		f.standing.enter(Errored, err)
		return
	}
	defer stopJobs()
	defer f.slot.release()
	var keeping sync.WaitGroup
	defer keeping.Wait()
	keepCtx, end := context.WithCancel(context.WithoutCancel(ctx)) // until the copy is closed
	defer f.dir.AlsoWhenLeft(end)()
	keeping.Go(func() { f.keepRate(keepCtx) })
	keeping.Go(func() { f.standing.watch(keepCtx) })
	keeping.Go(func() { f.standing.measure(keepCtx) })
	keeping.Go(func() { f.standing.jobs.keepStored(keepCtx) })
	keeping.Go(func() { f.tendCopies(keepCtx) })
	f.keepOpen(ctx)
	f.standing.enter(Stopped, nil)
}

// keepOpen has the copy live one life after the other, and decides what comes between them.
func (f *follower) keepOpen(ctx context.Context) {
	backoff := wait.Backoff{First: retryFirst, Max: f.dir.timeouts.ReopenBackoff}
	for ctx.Err() == nil {
		err := f.live(ctx)
		f.noCopyYet.Store(errors.Is(err, errNoCopyYet))
		f.standing.putDown(ctx.Err() != nil)
		if ctx.Err() != nil {
			f.closed(err)
			break
		}
		if errors.Is(err, errRewound) || errors.Is(err, errReplaced) {
			f.standing.enter(Stopped, nil)
			continue
		}
		if f.outdated(err) || errors.Is(err, store.ErrNoRestorePoint) {
			f.dir.Log.Warn("this node's copy cannot go on with the site's journal; a new one is prepared", "reason", err)
			if f.resyncBroken(ctx, err) || ctx.Err() != nil {
				f.standing.enter(Stopped, nil)
				continue
			}
		}
		err = f.remedied(err)
		f.standing.enter(Errored, err)
		if f.dir.Tenure.Over() {
			f.fenced(ctx, err)
			break
		}
		if errors.Is(err, errStartOver) || errors.Is(err, store.ErrAstray) {
			f.dir.Log.Warn("the first sync starts over", "error", err)
			if err := store.Empty(f.dir.Service.FS, f.dir.Folder()); err == nil {
				f.standing.enter(Stopped, nil)
				continue
			}
		}
		f.dir.Log.Error("this node's copy failed", "error", err)
		f.standing.failed(err)
		f.dir.NoteFailed(err)
		if f.resyncBroken(ctx, err) {
			f.standing.enter(Stopped, nil)
			continue
		}
		if !f.everOpened() || ctx.Err() != nil {
			break
		}
		wait.Sleep(ctx, backoff.Next())
		f.standing.enter(Stopped, err)
	}
}

// fenced says that another node may have the directory now: nothing is followed, applied or
// said here any more. It is shown until the agent lets go of it, or it is acquired anew.
func (f *follower) fenced(ctx context.Context, err error) {
	f.standing.enter(Errored, err)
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
	if err := f.recoverJob(ctx, own); err != nil {
		return err
	}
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
	if err := f.beginJob(ctx, own); err != nil {
		return err
	}
	if !own.Replica.Complete() {
		f.dir.tellUnfinished(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	f.standing.jobs.setGiveUp(func() events.Position {
		cancel(errCancelled)
		return own.Replica.Applied().Position
	})
	defer f.standing.jobs.setGiveUp(nil)
	f.standing.became(own)
	f.becameOpen()
	group, inner := errgroup.WithContext(ctx)
	own.Tend(inner, group, func(head *events.HeadAdvanced, now time.Time) { head.Origin = f.standing.hearing.origin(own, now) })
	group.Go(func() error { return own.replay(inner) })
	group.Go(func() error { return f.tendTrash(inner, own) })
	group.Go(func() error { return own.Past.Run(inner, nil) })
	group.Go(func() error { f.awaitFirstSync(inner, own); return nil })
	ended := f.unlessPaused(inner, func(ctx context.Context) error {
		err := f.followAll(ctx, own)
		if err == nil {
			f.standing.enter(Stopped, nil)
		}
		return err
	})
	own.End()
	cancel(nil)
	if errors.Is(context.Cause(ctx), errCancelled) {
		ended = errReplaced // by itself
	}
	return errors.Join(ended, group.Wait(), f.finish(context.WithoutCancel(ctx), own))
}

// followAll follows the directory's source, whichever site that is, until ctx ends. It
// returns an error only if the copy is of no use as it is open: errStartOver, errRewound,
// errReplaced.
func (f *follower) followAll(ctx context.Context, own *ownCopy) error {
	if f.dir.resyncDue(own.Replica) {
		resync := f.resyncHealthy
		if own.unsynced() {
			resync = f.resyncEmpty
		}
		if err := resync(ctx, own); err != nil || ctx.Err() != nil {
			return err
		}
	}
	if f.reporter.remainsDisconnected(own) {
		return f.disconnect(ctx, own, errDisconnected)
	}
	backoff := wait.Backoff{First: retryFirst, Max: retryLast}
	for ctx.Err() == nil {
		started := time.Now()
		err := f.follow(ctx, own)
		f.standing.hearing.setSource(nil)
		if ctx.Err() != nil || !errors.Is(err, errLookAgain) {
			f.slot.release()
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
		if f.dir.resyncDue(own.Replica) && useless(err) {
			return fmt.Errorf("a resync was asked for: %w: %w", err, errStartOver)
		}
		if errors.Is(err, errDisconnected) || errors.Is(err, applier.ErrTrimmed) && f.resyncsItself(ctx, own) == nil {
			return f.disconnect(ctx, own, err)
		}
		if time.Since(started) > retryLast {
			backoff.Reset()
		}
		if !errors.Is(err, errLookAgain) {
			wait.Sleep(ctx, wait.Jitter(f.standing.classify(ctx, err, backoff.Next())))
		}
		f.standing.enter(Stopped, err)
	}
	return nil
}

// follow follows one source until ctx ends, the link is lost, or the histories part.
func (f *follower) follow(ctx context.Context, own *ownCopy) error {
	if err := own.findEnd(ctx); err != nil {
		return err
	}
	src, err := f.finder.find(ctx, own)
	if err != nil {
		return err
	}
	defer src.close()
	return f.finder.adopt(own, src).run(ctx)
}

// unlessPaused has a copy follow while it is not paused, until ctx ends or follow comes to an end of its own.
// In between it stands still: it is kept, open and served, and asks and tells nobody.
func (f *follower) unlessPaused(ctx context.Context, follow func(context.Context) error) error {
	for ctx.Err() == nil {
		going, stop := f.dir.until(ctx, func(s Settings) bool { return s.Paused })
		var err error
		if going.Err() == nil {
			err = follow(going)
		}
		paused := going.Err() != nil
		stop()
		if err != nil || !paused || ctx.Err() != nil {
			return err
		}
		f.dir.Log.Info("paused")
		f.standing.setPaused(true)
		resumed, stop := f.dir.until(ctx, func(s Settings) bool { return !s.Paused })
		<-resumed.Done()
		stop()
		f.standing.setPaused(false)
	}
	return nil
}

// keepRate keeps the rate as the directory's settings have it until ctx ends.
func (f *follower) keepRate(ctx context.Context) {
	for {
		changed := f.dir.configured.changes()
		f.rate.set(f.dir.settings().SyncRate)
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// finish makes what was kept safe.
func (f *follower) finish(ctx context.Context, own *ownCopy) error {
	ctx, cancel := context.WithTimeout(ctx, f.dir.timeouts.Drain)
	defer cancel()
	if f.keepAll.Load() {
		if err := own.keepReceived(ctx, f.standing.whileFull); err != nil {
			return err
		}
	}
	return own.Tail.Sync(ctx)
}

// awaitStuck returns the follower's copy once that is found to hang, and why; nil if the follower ends first.
func (f *follower) awaitStuck() (*ownCopy, error) {
	for {
		own := f.standing.copy()
		if stuck := f.pulse.stuck(own); stuck != nil {
			return own, stuck
		}
		select {
		case <-f.dir.Ended():
			return nil, nil
		case <-time.After(f.dir.timeouts.Close):
		}
	}
}
