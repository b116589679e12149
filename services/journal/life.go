package journal

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// life is one opening of a directory: from its last checkpoint to the end of its tag.
type life struct {
	*host.Copy
	directory  *directory
	writer     *writer
	front      *frontLog
	operations *operations
	local      *localImages
	objections *objections
	synchrony  *synchrony
	roster     roster
	claim      atomic.Pointer[events.TagClaimed] // the latest of this life
	press      time.Time                         // when clients were last asked to commit; only amendHead uses it
	limited    atomic.Pointer[limited]           // the log's
	resetting  sync.Mutex                        // held by who resets the journal
	end        func()                            // [host.Copy.End], once

	// Those who carry requests out; nil, like operations, before takeRequests.
	images    *imageOperations
	snapshots *snapshotOperations
	ranges    *rangeWriter
	jobs      *jobs
	past      *pastOperations
	reception *reception
}

// claimed reports whether the claim of this life was applied: whoever copies from here on
// begins behind it.
func (l *life) claimed() bool {
	claim := l.claim.Load()
	return claim != nil && l.Replica.Applied().Position >= claim.Mark.Position
}

// over reports whether requests are no longer taken: the state follows a little later.
func (l *life) over() bool { return isClosed(l.Ended()) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// live is one life: open, replay, claim, serve, close. It returns when ctx ends or the
// life has failed.
func (d *directory) live(ctx context.Context, reason events.TagReason) (err error) {
	l, err := d.newLife(ctx, reason)
	if err != nil {
		return err
	}
	d.health.open.Store(l)
	defer d.health.open.Store(nil)
	defer func() { err = errors.Join(err, l.close()) }()
	return l.run(ctx, reason)
}

// close closes the local journal, the front log and the copy.
func (l *life) close() error {
	err := l.local.close()
	if err != nil { // by its words alone: what mends the directory's journal does not help
		err = fault.New(fault.Internal, "local images: %s", err.Error())
	}
	return errors.Join(err, l.front.close(), l.Close())
}

// newLife opens the node's copy.
func (d *directory) newLife(ctx context.Context, reason events.TagReason) (_ *life, err error) {
	l := &life{directory: d}
	cfg := d.service.deps.Settings.tail(func(m events.JournalMessage) { l.writer.applied(m) })
	cfg.OnCommit = l.checkpointed
	cfg.Sync = func(ctx context.Context, sequence uint64) error { return l.front.Sync(ctx, sequence) }
	l.synchrony = newSynchrony(l, &cfg)
	l.Copy, err = host.Open(ctx, d.dir, host.Opening{
		Replica: func(ctx context.Context) (*store.Store, error) { return d.openReplica(ctx, reason) },
		Journal: d.openLog,
		Tail:    cfg,
	})
	if err != nil {
		return nil, err
	}
	l.end, l.front = sync.OnceFunc(l.End), newFrontLog(l)
	l.local = newLocalImages(l)
	l.objections = &objections{replica: l.Replica, copy: l.Copy, local: l.local, sessions: d.sessions, jobs: host.Jobs{Catalog: l.Catalog()}}
	_, limit := l.Journal.Size()
	l.limited.Store(&limited{bytes: int64(limit)})
	return l, nil
}

// openLog opens the journal of the directory's copy, a new one if there is none. Its limit does not keep the
// directory down: neither one that was set for it and that the server has no room for, nor one below what
// the journal holds, which would leave no room for a tag.
func (d *directory) openLog(ctx context.Context, r *store.Store) (*bus.Log, error) {
	if err := d.service.configured.await(ctx); err != nil {
		return nil, err
	}
	deps := d.service.deps
	k, _ := d.service.keeping(d.dir.ID)
	stream := d.dir.Stream(k.bytesMax)
	log, err := d.dir.Tenure.OpenJournal(ctx, r, stream)
	if errors.Is(err, bus.ErrFull) && k.bytesMax != deps.JournalBytesMax {
		stream.MaxBytes = deps.JournalBytesMax
		log, err = d.dir.Tenure.OpenJournal(ctx, r, stream)
	}
	if err != nil {
		return log, err
	}
	if held, limit := log.Size(); limit > 0 && held >= limit {
		if err = log.Limit(ctx, limit); errors.Is(err, bus.ErrFull) {
			err = nil // the tag waits until followers have made room
		}
	}
	return log, err
}

// openReplica opens the node's copy. A new directory gets an empty one, unless it is a clone: if it
// should not be empty, Replay notices, because the log does not begin at the beginning.
// Only a complete copy is promoted. What a resync was preparing is void: the copy that it
// was to replace is the owner's now.
func (d *directory) openReplica(ctx context.Context, reason events.TagReason) (*store.Store, error) {
	dir, fsys := d.dir.Folder(), d.service.deps.FS
	r, err := store.Open(fsys, dir)
	promoting := reason == events.TagPromoted || reason == events.TagForced
	if errors.Is(err, store.ErrNotFound) && !promoting {
		err = cmp.Or(d.copies.mayBeginEmpty(ctx), err)
	}
	switch {
	case errors.Is(err, store.ErrNotFound) && promoting:
		return nil, fault.New(fault.NotReady, "there is no copy of %s here to promote", d.dir.Name)
	case errors.Is(err, store.ErrNotFound) && d.source != nil:
		if err := d.build(ctx, d.source); err != nil {
			return nil, err
		}
		return store.Open(fsys, dir)
	case errors.Is(err, store.ErrNotFound):
		if err := store.Drop(fsys, dir); err != nil {
			return nil, err
		}
		return store.Create(fsys, dir, store.Identity{Directory: d.dir.ID, Name: d.dir.Name, History: string(d.dir.ID)})
	case err != nil:
		return nil, err
	}
	begun, err := fsys.Exists(store.Beside(dir))
	empty := promoting && begun && r.Applied() == (events.Mark{}) // the first copy is prepared beside it
	switch {
	case err != nil:
	case r.NewJournal() && !promoting:
		// An owner began its journal when it was promoted: the one that is there is another
		// node's, which owned the directory since.
		err = fault.New(fault.NotReady, "the copy of %s here has no part in its journal: another node owns the newest copy", d.dir.Name)
	case r.Syncing() || empty:
		err = errIncomplete()
	case r.Applied() == (events.Mark{}):
		if err = d.copies.mayBeginEmpty(ctx); err == nil {
			err = store.Drop(fsys, dir)
		}
	default:
		err = store.Drop(fsys, dir)
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// run runs the tail for the whole life, and the writer for the part in which requests
// are taken. The tail outlives the writer, so that what was logged is made safe and
// checkpointed before the end.
func (l *life) run(ctx context.Context, reason events.TagReason) error {
	return l.Tail.While(ctx, func(running context.Context) error {
		err := l.serve(running, reason)
		l.end()
		closing := ctx.Err() != nil // read once: Closing must not come without Stopping
		if closing {
			l.directory.stopping()
		}
		if err == nil || errors.Is(err, context.Canceled) {
			if err = finish(context.WithoutCancel(ctx), l.Tail, l.timeouts().Drain); err == nil {
				l.reception.unmarkBoot()
			}
		}
		if closing {
			l.directory.enter(Closing, nil)
		}
		return err
	})
}

// serve carries the log into the replica, claims a tag and takes requests until ctx ends
// or a part fails. Followers are served before the tag is claimed: when the log is so
// full that it does not take even that, it is they who make room. A replicated log has them
// wait until then or until the claim is accepted: the end that was read may be an old one, and a
// follower that has more would take itself for diverged.
func (l *life) serve(ctx context.Context, reason events.TagReason) error {
	l.directory.swap(Opening, Replaying) // it is already where a promotion has given up a restore
	if err := l.catchUp(ctx); err != nil {
		return err
	}
	if err := l.mayClaim(reason); err != nil {
		return err
	}
	if err := l.local.dropStale(ctx); err != nil {
		return err
	}
	l.awaitReturn(ctx) // before that one can come
	group, inner := errgroup.WithContext(ctx)
	stopSource := func() {}
	defer func() { stopSource() }()
	attend := sync.OnceValue(func() error {
		stop, err := l.directory.dir.Serve(inner, l.sourceHandlers(reason)...)
		if err != nil {
			return err
		}
		stopSource = stop
		l.Tend(inner, group, l.amendHead)
		group.Go(func() error { return newClientCare(l).run(inner) })
		group.Go(func() error { return (&roomWatch{life: l, kept: roomKept}).run(inner) })
		return nil
	})
	if !l.directory.service.replicated() {
		if err := attend(); err != nil {
			return err
		}
	}
	group.Go(func() error {
		l.directory.enter(Flushing, nil)
		if err := l.local.takeOver(inner, reason); err != nil {
			return err
		}
		if err := l.claimPatiently(inner, reason, attend); err != nil {
			return err
		}
		if err := attend(); err != nil {
			return err
		}
		return l.takeRequests(inner)
	})
	return group.Wait()
}

// takeRequests settles what an earlier life left unfinished, and then takes requests until
// ctx ends. Everything that was taken is logged when it returns nil.
func (l *life) takeRequests(ctx context.Context) (err error) {
	l.OpenConflicts()
	defer func() { err = errors.Join(err, l.Conflicts.Close()) }()
	group, inner := errgroup.WithContext(ctx)
	l.operations = newOperations(inner, l.writer, l.objections.allowed)
	l.reception = newReception(l)
	l.operations.before, l.operations.after = l.reception.before, l.local.follow
	l.images = &imageOperations{
		replica: l.Replica, conflicts: l.Conflicts, operations: l.operations, writer: l.writer, local: l.local, bus: l.directory.service.deps.Bus,
	}
	l.snapshots = &snapshotOperations{replica: l.Replica, catalog: l.copy(), operations: l.operations, local: l.local}
	l.ranges = &rangeWriter{replica: l.Replica, operations: l.operations, reception: l.reception, use: l.use, payloadBytes: l.writer.settings.PayloadBytes}
	l.past = &pastOperations{replica: l.Replica, dir: l.Dir, past: l.Past, operations: l.operations, silence: l.timeouts().ReplicaSilence}
	l.past.replicas = func() (events.Mark, []api.Replica) {
		head := l.Tail.Marks().Logged
		return head, l.replication(l.consumers(), head).Replicas
	}
	l.jobs = &jobs{
		replica: l.Replica, dir: l.Dir, past: l.Past, catalog: l.copy(), operations: l.operations, objections: l.objections,
		writer: l.writer, workers: map[events.Position]*worker{},
	}
	l.images.jobs = l.jobs
	defer l.operations.wait()
	group.Go(func() error { return l.configureWriter(inner) })
	l.synchrony.follow() // before the first flush
	group.Go(func() error { return l.synchrony.run(inner) })
	group.Go(func() error { return l.writer.run(inner) })
	group.Go(func() error { return l.writer.watchRoom(inner) })
	group.Go(func() error { return l.operations.commits(inner) })
	group.Go(func() error { return l.tendTrash(inner) })
	group.Go(func() error {
		if err := l.operations.recover(inner); err != nil {
			return err
		}
		l.local.begin(inner)
		receive, err := l.reception.open(inner)
		if err != nil {
			return err
		}
		group.Go(receive)
		stop, err := l.directory.dir.Serve(inner, l.describingSettings(l.handlers())...)
		if err != nil {
			return err
		}
		defer stop()
		l.directory.health.reportServing(inner, l)
		l.directory.becameReady(l)
		group.Go(func() error { return l.jobs.run(inner) })
		group.Go(func() error { return l.Past.Run(inner, l.past.tend) })
		return l.local.tend(inner)
	})
	return group.Wait()
}

// finish makes everything that was logged safe and applied.
func finish(ctx context.Context, t *applier.Applier, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return t.Drain(ctx)
}

// committed announces the replica's commit position.
func (l *life) committed(ctx context.Context, mark events.Mark) error {
	return l.Dir.Tenure.Announce(ctx, l.Dir.Position(events.Master, mark))
}

// consumers returns who consumes the journal, this copy first: it is one from the
// beginning, before it has announced anything.
func (l *life) consumers() []events.PositionCommitted {
	all := []events.PositionCommitted{l.Dir.Position(events.Master, l.Tail.Marks().Committed)}
	for _, f := range l.directory.service.clients.Of(l.Dir.ID) {
		if f.Client != all[0].Client {
			all = append(all, f)
		}
	}
	return all
}

// amendHead tells followers whom the journal does not wait for, and whether they are to commit.
func (l *life) amendHead(head *events.HeadAdvanced, _ time.Time) {
	head.Disconnected, head.Pressed = l.Dir.Service.Clients.Disconnected(l.Dir.ID), l.pressed()
	head.Confirm = l.synchrony.on()
}

func (l *life) timeouts() *Timeouts { return &l.directory.service.deps.Timeouts }
