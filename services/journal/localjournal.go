package journal

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// localBytesMax limits a local journal. Without followers, it needs little more than the entries between checkpoints.
const localBytesMax = 2 * applier.CheckpointBytes

// localJournal is one opening of a directory's second history, which never leaves the site. Like the main one, it
// consists of a writer, a log, an applier and a store.
type localJournal struct {
	*host.Copy
	res        *dirResources
	writer     *writer.Writer
	operations *ops.Runner
	nameOf     func(content string) string // maps a [store.ContentName] back
	full       atomic.Pointer[error]       // why there is no space for changes, or nil

	stop context.CancelFunc
	err  error // why the opening ended; valid once ended returns true
}

// openLocal opens the local journal, and creates it if necessary. The journal accepts changes until ctx ends or it is
// closed. If it ends for another reason, failed is called.
func (d *dirResources) openLocal(ctx context.Context, nameOf func(string) string, failed func()) (*localJournal, error) {
	c, err := d.openOfflineLocal(ctx)
	if err != nil {
		return nil, err
	}
	j := &localJournal{res: d, nameOf: nameOf}
	cfg := d.deps.Settings.ApplierConfig(func(m events.JournalMessage) { j.writer.Applied(m) })
	cfg.TrimBelow = func() events.Position { return applier.Everything }
	j.Copy = host.NewCopy(d.dir, c.store, c.log, cfg)

	ctx, j.stop = context.WithCancel(ctx)
	ready := make(chan struct{})
	go func() {
		err := j.Applier.RunWhile(ctx, func(ctx context.Context) error { return j.serve(ctx, ready) })
		j.err = errors.Join(err, j.Close())
		j.End()
		if ctx.Err() == nil {
			failed()
		}
	}()

	select {
	case <-ready:
	case <-j.Ended():
		return nil, cmp.Or(j.close(), ctx.Err())
	}
	if err := j.operations.Recover(ctx); err != nil {
		return nil, errors.Join(err, j.close())
	}
	return j, nil
}

// openOfflineLocal opens the local journal's store and log, creating them if necessary, without replaying.
func (d *dirResources) openOfflineLocal(ctx context.Context) (offlineCopy, error) {
	deps, local := d.deps, d.dir.Local()
	st, err := store.Open(deps.FS, local.Folder)
	if errors.Is(err, store.ErrNotFound) {
		st, err = store.Create(deps.FS, local.Folder, store.Identity{Directory: d.dir.ID, Name: d.dir.Name, History: local.Stream})
	}
	if err != nil {
		return offlineCopy{}, err
	}

	maxBytes := min(cmp.Or(deps.JournalBytesMax, localBytesMax), localBytesMax) // the node's limit may be zero, for none
	log, err := deps.Bus.OpenLog(ctx, events.Stream{Name: local.Stream, Subjects: []string{d.localSubject()}, MaxBytes: maxBytes})
	if err != nil {
		return offlineCopy{}, errors.Join(err, st.Close())
	}
	return offlineCopy{store: st, log: log}, nil
}

func (d *dirResources) localSubject() string {
	return events.LocalSubject(d.deps.Node.Site.Name, d.dir.ID)
}

// serve takes the log over, closes ready, and accepts changes until ctx ends. If it returns nil, all changes are
// durable.
func (j *localJournal) serve(ctx context.Context, ready chan<- struct{}) error {
	var err error
	for range claimAttempts {
		err = j.takeOver(ctx)
		// ErrOvertaken means that a former owner has appended since the replay, so replay and claim again.
		if !errors.Is(err, bus.ErrOvertaken) {
			break
		}
	}
	if err != nil {
		return err
	}

	j.operations = ops.NewRunner(ctx, j.Copy, j.writer, ops.Hooks{})
	close(ready)
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return j.writer.Run(inner) })
	group.Go(func() error { return j.writer.WatchSpace(inner) })
	group.Go(func() error { return j.Repairs.Run(inner) })
	group.Go(func() error {
		j.res.scrubs.FollowLocal(inner, j.Copy, j.nameOf)
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}
	return drainApplier(context.WithoutCancel(ctx), j.Applier, j.res.deps.Timeouts.Drain)
}

// takeOver replays the local journal and claims a tag at its end, which fences every earlier writer. Between the two
// steps, it checks that policy has not fenced this node, so that a fenced node never takes a tag from the new owner
// (see [openDirectory.claimTag]).
func (j *localJournal) takeOver(ctx context.Context) error {
	if err := j.CatchUp(ctx); err != nil {
		return err
	}
	if err := j.Dir.Token.Check(ctx); err != nil {
		return err
	}
	tag, err := j.Applier.Marks().Logged.Position.Tag().Next(0) // no other site assigns tags in this history
	if err != nil {
		return err
	}
	if _, err := j.claim(ctx, tag, events.TagOpened); err != nil {
		return err
	}
	return j.Applier.Drain(ctx)
}

// claim appends a claim after the log's end. The first claim creates the writer.
func (j *localJournal) claim(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error) {
	claim := j.res.newClaim(tag, reason, j.Applier)
	err := appendClaim(ctx, j.Journal, j.Applier, j.res.localSubject(), claim, func() {
		if j.writer == nil {
			cfg := j.res.writerConfig(j.Copy, j.res.localSubject())
			cfg.Claim = j.claim
			cfg.OnFull = j.setFull
			j.writer = writer.New(cfg, claim.Mark)
		}
	})
	return claim.Mark, err
}

func (j *localJournal) setFull(why error) {
	if why == nil {
		j.full.Store(nil)
		return
	}
	j.full.Store(&why)
	j.Applier.RequestTrim()
}

func (j *localJournal) ended() bool { return wait.Fired(j.Ended()) }

// close stops the journal and waits for it. It returns an error if accepted changes could not be made safe.
func (j *localJournal) close() error {
	j.stop()
	<-j.Ended()
	return j.err
}
