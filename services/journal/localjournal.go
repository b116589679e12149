package journal

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// localBytesMax bounds a local journal. Nobody follows it, so it holds little more than what lies between two
// checkpoints.
const localBytesMax = 2 * applier.CheckpointBytes

// localJournal is one opening of a directory's second history, which stays at the site: a log, a replica, and
// the same writer and tail between them as the first one has.
type localJournal struct {
	*host.Copy
	res        *dirResources
	writer     *writer
	operations *operations
	full       atomic.Pointer[error] // why there is no room for changes; nil while there is

	stop context.CancelFunc
	err  error // why it has ended; known once it has
}

// openLocal opens the local journal, an empty one if there is none. It takes changes until ctx ends or it is closed.
// failed is called if it ends for another reason.
func (d *dirResources) openLocal(ctx context.Context, failed func()) (*localJournal, error) {
	c, err := d.openClosedLocal(ctx)
	if err != nil {
		return nil, err
	}
	j := &localJournal{res: d}
	cfg := d.deps.Settings.tail(func(m events.JournalMessage) { j.writer.applied(m) })
	cfg.TrimBelow = func() events.Position { return applier.Everything }
	j.Copy = host.NewCopy(d.dir, c.replica, c.log, cfg)
	ctx, j.stop = context.WithCancel(ctx)
	ready := make(chan struct{})
	go func() {
		err := j.Tail.While(ctx, func(ctx context.Context) error { return j.serve(ctx, ready) })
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
	if err := j.operations.recover(ctx); err != nil {
		return nil, errors.Join(err, j.close())
	}
	return j, nil
}

// openClosedLocal opens the replica and the log of the local journal.
func (d *dirResources) openClosedLocal(ctx context.Context) (closed, error) {
	deps, at := d.deps, d.dir.Local()
	r, err := store.Open(deps.FS, at.Folder)
	if errors.Is(err, store.ErrNotFound) {
		r, err = store.Create(deps.FS, at.Folder, store.Identity{Directory: d.dir.ID, Name: d.dir.Name, History: at.Stream})
	}
	if err != nil {
		return closed{}, err
	}
	log, err := deps.Bus.OpenLog(ctx, events.Stream{
		Name: at.Stream, Subjects: []string{d.localSubject()}, MaxBytes: min(cmp.Or(deps.JournalBytesMax, localBytesMax), localBytesMax),
	})
	if err != nil {
		return closed{}, errors.Join(err, r.Close())
	}
	return closed{r, log}, nil
}

func (d *dirResources) localSubject() string {
	return events.LocalSubject(d.deps.Node.Site.Name, d.dir.ID)
}

// serve takes the log over, and then changes until ctx ends. All of them are safe when it returns nil.
func (j *localJournal) serve(ctx context.Context, ready chan<- struct{}) error {
	err := bus.ErrOvertaken // a former owner may still be writing
	for tries := 0; tries < claimTries && errors.Is(err, bus.ErrOvertaken); tries++ {
		err = j.takeOver(ctx)
	}
	if err != nil {
		return err
	}
	j.operations = newOperations(ctx, j.Copy, j.writer, Hooks{})
	close(ready)
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return j.writer.run(inner) })
	group.Go(func() error { return j.writer.watchRoom(inner) })
	if err := group.Wait(); err != nil {
		return err
	}
	return finish(context.WithoutCancel(ctx), j.Tail, j.res.deps.Timeouts.Drain)
}

// takeOver replays the log and claims a tag behind its end, which fences every earlier writer. The tenure is
// looked at in between, for the reason that [life.claimTag] gives.
func (j *localJournal) takeOver(ctx context.Context) error {
	if err := j.CatchUp(ctx); err != nil {
		return err
	}
	if err := j.Dir.Tenure.Check(ctx); err != nil {
		return err
	}
	tag, err := j.Tail.Marks().Logged.Position.Tag().Next(0) // no other site gives out tags of this history
	if err != nil {
		return err
	}
	if _, err := j.claim(ctx, tag, events.TagOpened); err != nil {
		return err
	}
	return j.Tail.Drain(ctx)
}

// claim logs a tag behind the log's end. The first one brings the writer.
func (j *localJournal) claim(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error) {
	claim := j.res.newClaim(tag, reason, j.Tail)
	err := appendClaim(ctx, j.Journal, j.Tail, j.res.localSubject(), claim, func() {
		if j.writer == nil {
			cfg := j.res.writerConfig(j.Copy, j.res.localSubject())
			cfg.Claim, cfg.OnFull = j.claim, j.becameFull
			j.writer = newWriter(cfg, claim.Mark)
		}
	})
	return claim.Mark, err
}

func (j *localJournal) becameFull(why error) {
	if why == nil {
		j.full.Store(nil)
		return
	}
	j.full.Store(&why)
	j.Tail.Press()
}

// contentName is the name of the image that holds a local image's content. Numbers, unlike names, never change
// and are never used again.
func contentName(id events.ImageID) string { return strconv.FormatUint(uint64(id), 10) }

// over reports whether it has ended.
func (j *localJournal) over() bool { return wait.Fired(j.Ended()) }

// close makes safe what was taken, or says why it could not.
func (j *localJournal) close() error {
	j.stop()
	<-j.Ended()
	return j.err
}
