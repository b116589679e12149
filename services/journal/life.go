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
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// life is one opening of a directory: from its last checkpoint to the end of its tag.
type life struct {
	*host.Copy
	res        *dirResources
	state      stateTracker
	writer     *writer
	front      *frontLog
	operations *operations
	local      *localImages
	objections *objections
	synchrony  *synchrony
	roster     roster
	claim      atomic.Pointer[events.TagClaimed] // the latest of this life
	press      time.Time                         // when clients were last asked to commit; only amendHead uses it
	limit      *sizeLimit
	resetting  sync.Mutex // held by who resets the journal
	end        func()     // [host.Copy.End], once

	// Those who carry requests out; nil, like operations, before takeRequests.
	images    *imageOperations
	snapshots *snapshotOperations
	ranges    *rangeWriter
	jobs      *jobs
	past      *pastOperations
	reception *reception
}

// stateTracker is what an [openDirectory] needs from the state of its directory, which outlasts it.
type stateTracker interface {
	condition() (State, error)
	checkServing() error
	importing() (ended func())
	becameFull(why error)
	confirmed(ctx context.Context, err error) error
}

// claimed reports whether the claim of this life was applied: whoever copies from here on
// begins behind it.
func (l *life) claimed() bool {
	claim := l.claim.Load()
	return claim != nil && l.Replica.Applied().Position >= claim.Mark.Position
}

// over reports whether requests are no longer taken: the state follows a little later.
func (l *life) over() bool { return wait.Fired(l.Ended()) }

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
	return d.runOpened(ctx, l, reason)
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
	l := &life{res: d.dirResources, state: d}
	cfg := d.deps.Settings.tail(func(m events.JournalMessage) {
		l.synchrony.remember(m) // before the writer forgets it
		l.writer.applied(m)
	})
	cfg.OnCommit, cfg.Prompt = l.checkpointed, applier.NewPrompt()
	cfg.Sync = func(ctx context.Context, sequence uint64) error { return l.front.Sync(ctx, sequence) }
	l.Copy, err = host.Open(ctx, d.dir, host.Opening{
		Replica: func(ctx context.Context) (*store.Store, error) { return d.openReplica(ctx, reason) },
		Journal: d.openLog,
		Tail:    cfg,
	})
	if err != nil {
		return nil, err
	}
	l.synchrony = newSynchrony(syncConfig{
		Copy: l.Copy, Prompt: cfg.Prompt, AwayTimeout: d.deps.Timeouts.SiteAway, Setting: d.setting, LastSeen: l.lastSeen,
		Unapplied: func(mark events.Mark) bool { return l.writer.unapplied(mark) }, // the first claim creates the writer
	})
	l.end, l.front, l.limit = sync.OnceFunc(l.End), newFrontLog(l), newSizeLimit(l.Copy)
	l.local = newLocalImages(l.Copy, l.res)
	l.objections = NewChecks(l.Copy, l.local, d.sessions)
	return l, nil
}

// openLog opens the journal of the directory's copy, a new one if there is none. Its limit does not keep the
// directory down: neither one that was set for it and that the server has no room for, nor one below what
// the journal holds, which would leave no room for a tag.
func (d *dirResources) openLog(ctx context.Context, r *store.Store) (*bus.Log, error) {
	if err := d.configured.await(ctx); err != nil {
		return nil, err
	}
	deps := d.deps
	k, _ := d.keeping(d.dir.ID)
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
func (d *dirResources) openReplica(ctx context.Context, reason events.TagReason) (*store.Store, error) {
	dir, fsys := d.dir.Folder(), d.deps.FS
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
func (d *directory) runOpened(ctx context.Context, l *life, reason events.TagReason) error {
	return l.Tail.While(ctx, func(running context.Context) error {
		err := d.serve(running, l, reason)
		l.end()
		closing := ctx.Err() != nil // read once: Closing must not come without Stopping
		if closing {
			d.stopping()
		}
		if err == nil || errors.Is(err, context.Canceled) {
			if err = finish(context.WithoutCancel(ctx), l.Tail, l.timeouts().Drain); err == nil {
				l.reception.unmarkBoot()
			}
		}
		if closing {
			d.enter(Closing, nil)
		}
		return err
	})
}

// serve carries the log into the replica, claims a tag and takes requests until ctx ends
// or a part fails. Followers are served before the tag is claimed: when the log is so
// full that it does not take even that, it is they who make room. A replicated log has them
// wait until then or until the claim is accepted: the end that was read may be an old one, and a
// follower that has more would take itself for diverged.
func (d *directory) serve(ctx context.Context, l *life, reason events.TagReason) error {
	d.swap(Opening, Replaying) // it is already where a promotion has given up a restore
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
		stop, err := d.dir.Serve(inner, l.sourceHandlers(reason)...)
		if err != nil {
			return err
		}
		stopSource = stop
		l.Tend(inner, group, l.amendHead)
		group.Go(func() error { return newClientCare(l).run(inner) })
		space := &roomWatch{Copy: l.Copy, copies: d.copies, shortage: d, kept: roomKept}
		group.Go(func() error { return space.run(inner) })
		return nil
	})
	if !d.replicated() {
		if err := attend(); err != nil {
			return err
		}
	}
	group.Go(func() error {
		d.enter(Flushing, nil)
		if err := l.local.takeOver(inner, reason, d.rescuing().pending); err != nil {
			return err
		}
		if err := l.claimPatiently(inner, reason, attend); err != nil {
			return err
		}
		if err := attend(); err != nil {
			return err
		}
		return d.takeRequests(inner, l)
	})
	return group.Wait()
}

// takeRequests settles what an earlier life left unfinished, and then takes requests until
// ctx ends. Everything that was taken is logged when it returns nil.
func (d *directory) takeRequests(ctx context.Context, l *life) (err error) {
	l.OpenConflicts()
	defer func() { err = errors.Join(err, l.Conflicts.Close()) }()
	group, inner := errgroup.WithContext(ctx)
	l.assemble(inner)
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
		if err := l.reception.beginRecovery(inner); err != nil {
			return err
		}
		l.resumeSessions()
		receive, err := l.reception.open(inner)
		if err != nil {
			return err
		}
		group.Go(receive)
		stop, err := d.dir.Serve(inner, l.describingSettings(l.handlers())...)
		if err != nil {
			return err
		}
		defer stop()
		d.health.reportServing(inner, l)
		d.becameReady(l)
		group.Go(func() error { return l.jobs.run(inner) })
		group.Go(func() error { return l.Past.Run(inner, l.past.tend) })
		return l.local.tend(inner)
	})
	return group.Wait()
}

// assemble creates the parts that serve requests. The writer must exist. Operations run under ctx.
func (l *life) assemble(ctx context.Context) {
	deps := &l.res.deps
	before := func(ctx context.Context, op operation) (func(), error) { return l.reception.before(ctx, op) }
	l.operations = newOperations(ctx, l.Copy, l.writer, Hooks{Allow: l.objections.allowed, Before: before, After: l.local.follow})
	l.local.main = mainJournal{writer: l.writer, operations: l.operations, objections: l.objections, session: l.mirrored}
	l.images, l.snapshots = NewImages(l.operations, l.local), NewSnapshots(l.operations, l.copy(), l.local)
	l.jobs = newJobs(jobsConfig{
		Copy: l.Copy, Catalog: l.copy(), Writer: l.writer, Ops: l.operations, Checks: l.objections, Sessions: l.res.sessions,
		Local: l.local, BeforeOperation: before,
	})
	l.reception = newReception(attachConfig{
		Copy: l.Copy, Writer: l.writer, Ops: l.operations, Snapshots: l.snapshots, Sessions: l.res.sessions,
		Claim: l.claim.Load, BlockedByJob: l.jobs.Blocks, Confirmed: l.state.confirmed,
		OpenImage: l.openForClient, OpenSnapshot: l.openSnapshot,
		Boot: deps.Boot, NATS: deps.NATS, Durable: l.res.replicated() && deps.Durability != bus.Relaxed,
		AcceptTimeout: deps.Timeouts.Accept, AwayTimeout: deps.Timeouts.ClientAway,
	})
	l.ranges = NewRangeWriter(l.Replica, l.operations, l.reception, l.use, deps.Settings.PayloadBytes)
	l.past = &pastOperations{replica: l.Replica, dir: l.Dir, past: l.Past, operations: l.operations, silence: deps.Timeouts.ReplicaSilence}
	l.past.replicas = func() (events.Mark, []api.Replica) {
		head := l.Tail.Marks().Logged
		return head, l.replication(l.consumers(), head).Replicas
	}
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
	for _, f := range l.res.clients.Of(l.Dir.ID) {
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

func (l *life) timeouts() *Timeouts { return &l.res.deps.Timeouts }

// checkpointed announces a checkpoint. The next one does not wait long for a log without a quorum.
func (l *life) checkpointed(ctx context.Context, mark events.Mark) error {
	if l.res.dir.Left() {
		return nil
	}
	ctx, cancel := l.res.briefly(ctx)
	defer cancel()
	return l.committed(ctx, mark)
}
