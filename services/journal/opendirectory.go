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
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/fill"
	"tidemark/internal/feature/history"
	"tidemark/internal/feature/parcel"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/services/journal/internal/attach"
	"tidemark/services/journal/internal/clones"
	"tidemark/services/journal/internal/export"
	"tidemark/services/journal/internal/freeze"
	"tidemark/services/journal/internal/jobs"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/scheduler"
	"tidemark/services/journal/internal/syncmirror"
	"tidemark/services/journal/internal/writer"
)

// openDirectory is one opening of a directory: from the replay after the last checkpoint until it closes or fails.
type openDirectory struct {
	*host.Copy
	res               *dirResources
	state             stateTracker
	writer            *writer.Writer
	writing           atomic.Pointer[writer.Writer] // writer, for goroutines that run before the first claim
	front             *frontLog
	operations        *ops.Runner
	local             *localImages
	checks            *ops.Checks
	syncMirror        *syncmirror.Tracker
	history           *history.Manager
	parcels           *parcel.Owner
	roster            roster
	claim             atomic.Pointer[events.TagClaimed] // this opening's latest claim; nil before the first
	lastCommitRequest commitRequest                     // see takeCommitRequest
	limit             *sizeLimit
	resetting         sync.Mutex  // held during a reset of the journal
	end               func()      // [host.Copy.End], once
	atSiteStart       bool        // see [events.ClaimNote].Started
	servesReplaced    atomic.Bool // see [directory.serveReplaced]
	assembled         atomic.Bool // set once the parts below exist; followers and peers are served before that

	// These parts serve requests. Like operations, they are nil until assemble has run.
	images       *ops.Images
	snapshots    *ops.Snapshots
	ranges       *export.RangeWriter
	jobs         *jobs.Manager
	historyOps   *historyOperations
	filler       *fill.Filler
	clones       *clones.Copier
	freezes      *freeze.Coordinator
	schedules    *scheduler.Scheduler
	exports      *exportSnapshots
	clientServer *attach.Server
}

// stateTracker is what an [openDirectory] needs from the state of its directory, which outlasts it.
type stateTracker interface {
	stateAndError() (State, error)
	checkServing() error
	beginImport() (ended func())
	setFull(why error)
}

// claimed reports whether this opening's claim is applied, so that a first sync from now on starts after the claim.
func (od *openDirectory) claimed() bool {
	claim := od.claim.Load()
	return claim != nil && od.Store.Applied().Position >= claim.Mark.Position
}

// ended reports whether the opening has stopped serving requests. The directory's state follows a little later.
func (od *openDirectory) ended() bool { return wait.Fired(od.Ended()) }

// runOpening runs one opening: open, replay, claim, serve, close. It returns when ctx ends or the opening fails.
func (d *directory) runOpening(ctx context.Context, reason events.TagReason) (err error) {
	od, err := d.open(ctx, reason)
	if err != nil {
		return err
	}
	d.health.open.Store(od)
	defer d.health.open.Store(nil)
	defer func() { err = errors.Join(err, od.close()) }()
	return d.runOpened(ctx, od, reason)
}

func (od *openDirectory) close() error {
	err := od.local.close()
	if err != nil { // keep only the text: the remedies for the main journal do not apply
		err = fault.New(fault.Internal, "local images: %s", err)
	}
	return errors.Join(err, od.front.close(), od.Close())
}

// open opens the node's copy and its journal.
func (d *directory) open(ctx context.Context, reason events.TagReason) (_ *openDirectory, err error) {
	od := &openDirectory{res: d.dirResources, state: d}
	cfg := d.deps.Settings.ApplierConfig(func(m events.JournalMessage) {
		// The tracker must learn the message's mark before the writer forgets it, so that a follower's confirmation of
		// that mark can be validated at any moment without reading the journal.
		od.syncMirror.Applied(m)
		od.writer.Applied(m)
	})
	cfg.FinishLogged = func() { od.writing.Load().FinishLogged() }
	cfg.OnCommit = od.onCheckpoint
	cfg.Urgency = applier.NewUrgency()
	cfg.Sync = func(ctx context.Context, sequence uint64) error { return od.front.Sync(ctx, sequence) }
	od.Copy, err = host.Open(ctx, d.dir, host.OpenOptions{
		Store:   func(ctx context.Context) (*store.Store, error) { return d.openStore(ctx, reason, d.pendingRescue()) },
		Journal: d.openLog,
		Applier: cfg,
	})
	if err != nil {
		return nil, err
	}

	d.unclosed.Restore()
	od.Store.HeldFiles().OnRestore(d.unclosed.Restore)
	od.syncMirror = syncmirror.NewTracker(syncmirror.Config{
		Copy: od.Copy, Urgency: cfg.Urgency, AwayTimeout: d.deps.Timeouts.SiteAway, Setting: d.setting, LastSeen: od.lastSeen,
		// od.writer is still nil, because the first claim creates it. So the function reads the field at each call.
		Unapplied: func(mark events.Mark) bool { return od.writer.Unapplied(mark) },
	})
	od.end = sync.OnceFunc(od.End)
	od.front = newFrontLog(od)
	od.limit = newSizeLimit(od.Copy)
	od.history = history.NewManager(od.Copy)
	od.parcels = od.newParcels()
	od.local = newLocalImages(od.Copy, od.res)
	od.checks = ops.NewChecks(od.Copy, od.local, d.sessions)
	return od, nil
}

// openLog opens the journal of the directory's copy, and creates the journal if necessary. If the NATS server has no
// space for the size limit that is configured for this directory, openLog tries the service's default limit. If the
// journal is already full, openLog sets the same limit again, because [bus.Log.Limit] also makes space for the claim
// that this opening must append.
func (d *dirResources) openLog(ctx context.Context, st *store.Store) (*bus.Log, error) {
	if err := d.overrides.await(ctx); err != nil {
		return nil, err
	}
	deps := d.deps
	config, _ := d.journalConfig(d.dir.ID)
	stream := d.dir.Stream(config.bytesMax)
	log, err := d.dir.Token.OpenJournal(ctx, st, stream)
	if errors.Is(err, bus.ErrFull) && config.bytesMax != deps.JournalBytesMax {
		stream.MaxBytes = deps.JournalBytesMax
		log, err = d.dir.Token.OpenJournal(ctx, st, stream)
	}
	if err != nil {
		return log, err
	}
	if size, limit := log.Size(); limit > 0 && size >= limit {
		if err = log.Limit(ctx, limit); errors.Is(err, bus.ErrFull) {
			err = nil // the claim waits until followers have freed space
		}
	}
	return log, err
}

// openStore opens this node's copy of the directory for an owner. If there is no copy, it builds a clone from its
// source, or else creates an empty copy. If the directory is in fact not new, the replay into that empty copy fails
// later, because the trimmed journal does not start at its first entry. A promotion needs an existing, complete copy.
// The staging copy of a resync is dropped, because the copy that it would replace is becoming the owner's.
//
// rescued.reset is set if an operator has given up the journal, because the other nodes are lost.
func (d *dirResources) openStore(ctx context.Context, reason events.TagReason, rescued rescue) (*store.Store, error) {
	dir := d.dir.Folder()
	fsys := d.deps.FS
	st, err := store.OpenCopy(fsys, dir, d.dir.ID)
	promoting := isPromotion(reason)
	if errors.Is(err, store.ErrNotFound) && !promoting {
		err = cmp.Or(d.copies.checkEmptyStart(ctx), err)
	}
	switch {
	case errors.Is(err, store.ErrNotFound) && promoting:
		return nil, fault.New(fault.NotReady, "there is no copy of %s here to promote", d.dir.Name)
	case errors.Is(err, store.ErrNotFound) && d.source != nil:
		if err := d.buildClone(ctx, d.source); err != nil {
			return nil, err
		}
		return store.Open(fsys, dir)
	case errors.Is(err, store.ErrNotFound):
		if err := store.DropStaging(fsys, dir); err != nil {
			return nil, err
		}
		return store.Create(fsys, dir, store.Identity{Directory: d.dir.ID, Name: d.dir.Name, History: string(d.dir.ID)})
	case err != nil:
		return nil, err
	}

	staged, err := fsys.Exists(store.StagingDir(dir))
	inFirstSync := promoting && staged && st.Applied() == (events.Mark{}) // the first sync is still filling the staging copy
	switch {
	case err != nil:
	case st.NewJournal() && !promoting && !rescued.reset:
		// An owner creates its journal when it is promoted, so the existing journal belongs to another node, which has owned
		// the directory since. A rescue has given that journal up, because the node is lost.
		err = fault.New(fault.NotReady,
			"the copy of %s here does not belong to the existing journal: another node owns the newest copy", d.dir.Name)
	case st.Syncing() || inFirstSync:
		err = errIncomplete()
	case st.Applied() == (events.Mark{}): // the copy is empty, or only looks so
		err = d.copies.checkEmptyStart(ctx)
		if err == nil || d.journalRestores(ctx, st) {
			err = store.DropStaging(fsys, dir)
		}
	default:
		err = store.DropStaging(fsys, dir)
	}
	if err != nil {
		return nil, errors.Join(err, st.Close())
	}
	return st, nil
}

// journalRestores reports whether a replay of the journal will restore a copy that looks empty. A copy looks empty if
// its owner died before the first checkpoint. The journal must still have its first message, and also the last message
// that this copy recorded as durable. The check comes before the replay, because the error of a failed replay would
// advise the operator to reset the journal and to go on with the empty copy.
func (d *dirResources) journalRestores(ctx context.Context, st *store.Store) bool {
	safe, safeSequence := st.Markers().RecordedSafe()
	if safeSequence == 0 || st.NewJournal() {
		return false
	}
	ctx, cancel := d.withAnnounceTimeout(ctx)
	defer cancel()
	log, err := d.deps.Bus.ExistingLog(ctx, d.dir.Stream(0).Name)
	if err != nil {
		return false
	}
	continuesAt := func(mark events.Mark, sequence uint64) bool {
		next, err := applier.Find(ctx, log, mark)
		return err == nil && next == sequence
	}
	return continuesAt(events.Mark{}, 1) && continuesAt(safe, safeSequence+1)
}

// runOpened serves an opened directory until ctx ends or a part fails. The applier, which applies the journal to the
// store, runs longer than the serving of requests, so that all logged entries are made durable and are checkpointed
// before the opening ends.
func (d *directory) runOpened(ctx context.Context, od *openDirectory, reason events.TagReason) error {
	return od.Applier.RunWhile(ctx, func(running context.Context) error {
		err := d.serve(running, od, reason)
		od.end()
		// ctx may end at any moment. It is read only once, so that the state Closing is never entered without Stopping.
		closing := ctx.Err() != nil
		if closing {
			d.enterStopping()
		}
		if err == nil || errors.Is(err, context.Canceled) {
			err = drainApplier(context.WithoutCancel(ctx), od.Applier, od.timeouts().Drain)
			if err == nil {
				od.clientServer.UnmarkBoot()
			}
		}
		if closing {
			d.enter(Closing, nil)
		}
		return err
	})
}

// serve replays the journal into the store, claims a tag, and serves requests until ctx ends or a part fails.
//
// If a single NATS server stores the journal, followers are served before the claim. The journal may be too full even
// for the claim, and only the progress of followers can free space. If several servers store the journal, followers are
// served only once the journal has accepted the claim or is found full. Until then, a lagging server may have reported
// an outdated end of the journal, and a follower with more entries would conclude that it has diverged.
func (d *directory) serve(ctx context.Context, od *openDirectory, reason events.TagReason) error {
	d.enterFrom(Opening, Replaying) // a no-op if the journal was just given up after a failed replay
	if err := od.catchUp(ctx); err != nil {
		return err
	}
	if err := od.checkClaim(reason); err != nil {
		return err
	}
	if err := od.local.dropStale(ctx); err != nil {
		return err
	}
	mustAsk := od.loadReplacement(reason)
	od.retainForFormerPrimary(ctx) // before the former primary can connect

	group, inner := errgroup.WithContext(ctx)
	stopSource := func() {}
	defer func() { stopSource() }()
	serveFollowers := sync.OnceValue(func() error {
		stop, err := d.dir.Serve(inner, od.sourceHandlers(reason)...)
		if err != nil {
			return err
		}
		stopSource = stop
		od.Maintain(inner, group, od.amendHead)
		group.Go(func() error { return newLagMonitor(od).run(inner) })
		space := &spaceMonitor{Copy: od.Copy, copies: d.copies, shortage: d, grace: spaceGrace}
		group.Go(func() error { return space.run(inner) })
		return nil
	})
	if !d.replicated() {
		if err := serveFollowers(); err != nil {
			return err
		}
	}

	group.Go(func() error {
		d.enter(Flushing, nil)
		if err := od.local.takeOver(inner, reason, d.pendingRescue().pending); err != nil {
			return err
		}
		if err := od.claimWithRetry(inner, reason, serveFollowers); err != nil {
			return err
		}
		if err := serveFollowers(); err != nil {
			return err
		}
		// Wait for the peers to say whether one of them has replaced this primary. This comes after serveFollowers,
		// because a peer that is starting too may itself be waiting for this site's history.
		if mustAsk {
			d.startQuery.await(inner, od)
		}
		return d.serveRequests(inner, od)
	})
	return group.Wait()
}

// serveRequests serves requests until ctx ends. If it returns nil, all accepted changes are logged.
func (d *directory) serveRequests(ctx context.Context, od *openDirectory) (err error) {
	od.OpenConflicts()
	defer func() { err = errors.Join(err, od.Conflicts.Close()) }()
	group, inner := errgroup.WithContext(ctx)
	// inner ends with ctx, or when a part fails. writable ends with inner, but also when another site replaces this
	// primary. The parts that run under inner continue then, so that the directory can still be read.
	writable, stopWriting := d.replacement.untilReplaced(inner)
	defer stopWriting()
	od.assemble(writable)
	defer od.operations.Wait()

	group.Go(func() error { return od.configureWriter(inner) })
	od.syncMirror.Begin() // before the first flush
	group.Go(func() error { return od.syncMirror.Run(writable) })
	group.Go(func() error { return od.writer.Run(inner) })
	group.Go(func() error { return od.writer.WatchSpace(inner) })
	group.Go(func() error { return od.operations.RunCheckpoints(inner) })
	stopFeatures := od.Features.Start(inner, group, host.Opened)
	defer stopFeatures()

	// serve accepts changes until this primary turns out to be replaced, and serves only reads from then on.
	serve := func() error {
		if d.replacement.latch.Err() == nil {
			err := d.serveWritable(writable, od, stopWriting)
			replaced := d.replacement.latch.Err() != nil
			// Continue read-only just if this primary was replaced, the opening has not ended, and this owner is not fenced.
			if !replaced || inner.Err() != nil || isFenced(err) {
				return err
			}
		}
		return d.serveReplaced(inner, od)
	}
	// serve runs in this goroutine, which saves each idle directory one. Its result is then passed to the group, so
	// that an error stops the other parts.
	served := serve()
	group.Go(func() error { return served })
	return group.Wait()
}

// serveWritable finishes the operations that an earlier opening left unfinished. It then admits clients, and runs the
// request handlers, features and jobs that change the directory, until ctx ends. cancel must cancel ctx. serveWritable
// calls it when a part fails, because operations and clients run under ctx and must stop too.
func (d *directory) serveWritable(ctx context.Context, od *openDirectory, cancel func()) error {
	group, inner := errgroup.WithContext(ctx)
	context.AfterFunc(inner, cancel)
	group.Go(func() error {
		if err := od.operations.Recover(inner); err != nil {
			return err
		}
		od.local.begin(inner)
		if err := od.clientServer.BeginRecovery(inner); err != nil {
			return err
		}
		od.resumeSessions()

		d.admitting.Store(od.clientServer)
		defer d.admitting.Store(nil)
		receive, err := od.clientServer.Listen(inner)
		if err != nil {
			return err
		}
		group.Go(receive)
		stopRecoveredFeatures := od.Features.Start(inner, group, host.Recovered)
		defer stopRecoveredFeatures()

		stop, err := d.dir.Serve(inner, od.withCurrentSettings(od.handlers())...)
		if err != nil {
			return err
		}
		defer stop()
		d.health.reportServing(inner, od)
		d.becameReady(od)
		stopReadyFeatures := od.Features.Start(inner, group, host.Ready)
		defer stopReadyFeatures()
		group.Go(func() error { return od.jobs.Run(inner) })
		return od.local.keepOpen(inner)
	})
	return group.Wait()
}

// assemble creates the parts that serve requests. The writer must exist. Operations run under ctx.
func (od *openDirectory) assemble(ctx context.Context) {
	deps := &od.res.deps
	before := func(ctx context.Context, op ops.Operation) (func(), error) {
		if err := od.res.replacement.latch.Err(); err != nil {
			return nil, err
		}
		return od.clientServer.BeforeOperation(ctx, op)
	}
	after := func(ctx context.Context) {
		od.local.afterOperation(ctx)
		od.res.unclosed.Sweep(func(id events.ImageID) bool {
			_, exists := od.Store.Image(id)
			return exists
		})
	}
	od.operations = ops.NewRunner(ctx, od.Copy, od.writer, ops.Hooks{
		Allow: od.checks.Allow, Before: before, After: after, Announce: true, Disposable: backup.IsBase, InUse: od.res.backups.Reads,
	})
	od.local.main = mainJournal{writer: od.writer, operations: od.operations, checks: od.checks, session: od.mirroredSession}
	od.images = ops.NewImages(od.operations, od.local)
	od.snapshots = ops.NewSnapshots(od.operations, od.catalog(), od.checks, od.local)

	od.jobs = jobs.NewManager(jobs.Config{
		Copy: od.Copy, Catalog: od.catalog(), Writer: od.writer, Ops: od.operations, Checks: od.checks, Sessions: od.res.sessions,
		Local: od.local, History: od.history, BeforeOperation: before,
	})
	od.clientServer = attach.NewServer(attach.Config{
		Copy:              od.Copy,
		Writer:            od.writer,
		Ops:               od.operations,
		Snapshots:         od.snapshots,
		Sessions:          od.res.sessions,
		Unclosed:          od.res.unclosed,
		Bindings:          deps.Bindings,
		Lease:             od.res.lease,
		Claim:             od.claim.Load,
		BlockedByJob:      od.jobs.Blocks,
		AwaitConfirmation: od.awaitConfirmation,
		OpenImage:         od.openForClient,
		OpenSnapshot:      od.openSnapshot,
		Undisputed:        od.isUndisputed,
		Awaited:           od.res.awaitedPeers,
		OutdatedBy:        od.outdatedBy,
		Boot:              deps.Boot,
		NATS:              deps.NATS,
		Durable:           od.res.replicated() && deps.Durability != bus.Relaxed,
		AcceptTimeout:     deps.Timeouts.Accept,
		AwayTimeout:       deps.Timeouts.ClientAway,
	})

	od.ranges = export.NewRangeWriter(od.Store, od.operations, od.clientServer, od.openSession, deps.Settings.PayloadBytes)
	od.filler = od.newFiller()
	od.clones = od.newCopier()
	od.freezes = od.newFreezes()
	od.schedules = od.newScheduler()
	od.exports = &exportSnapshots{
		store: od.Store, operations: od.operations, timeout: deps.Timeouts.ExportSilence, replaced: od.replaced,
		heard: map[string]time.Time{},
	}
	od.historyOps = &historyOperations{
		store: od.Store, dir: od.Dir, manager: od.history, operations: od.operations, silence: deps.Timeouts.ReplicaSilence,
	}
	od.historyOps.replicas = func() (events.Mark, []api.Replica) {
		head := od.Applier.Marks().Logged
		return head, od.replication(od.journalFollowers(), head).Replicas
	}
	od.Features = od.features()
	od.assembled.Store(true)
}

// drainApplier makes all logged entries safe and applied.
func drainApplier(ctx context.Context, t *applier.Applier, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return t.Drain(ctx)
}

// announceCommit publishes the store's commit position. It fails if policy has fenced this node.
func (od *openDirectory) announceCommit(ctx context.Context, mark events.Mark) error {
	return od.Dir.Token.Announce(ctx, od.Dir.Position(events.Master, mark))
}

// journalFollowers returns the commit positions of the copies that follow the journal, except removed ones. This copy
// comes first, even before it has announced a position.
func (od *openDirectory) journalFollowers() []events.PositionCommitted {
	all := []events.PositionCommitted{od.Dir.Position(events.Master, od.Applier.Marks().Committed)}
	for _, f := range od.res.followers.Of(od.Dir.ID) {
		if f.Client != all[0].Client {
			all = append(all, f)
		}
	}
	return all
}

// amendHead completes a head, the notice that tells followers how far the journal reaches. It adds which followers are
// disconnected, whether followers should commit now, the state of synchronous mirroring, and the successor of this
// primary, if there is one.
func (od *openDirectory) amendHead(head *events.HeadAdvanced, now time.Time) {
	head.Disconnected = od.Dir.Service.Followers.Disconnected(od.Dir.ID)
	head.Pressed = od.takeCommitRequest(head, now)
	head.Confirm = od.syncMirror.Enabled()
	head.Confirmed = od.syncMirror.Guaranteed()
	head.Successor = od.res.successor()
}

func (od *openDirectory) timeouts() *Timeouts { return &od.res.deps.Timeouts }

// onCheckpoint publishes the commit position after a checkpoint of the store. The request has a timeout, so that NATS
// servers without a quorum do not delay the next checkpoint.
func (od *openDirectory) onCheckpoint(ctx context.Context, mark events.Mark) error {
	// The service has stopped waiting for this opening to end. The node's next seat is now responsible for the copy.
	if od.res.dir.Abandoned() {
		return nil
	}
	ctx, cancel := od.res.withAnnounceTimeout(ctx)
	defer cancel()
	return od.announceCommit(ctx, mark)
}

// frontLog is the front log of an open directory. The journal of local images has none.
type frontLog struct {
	*frontlog.Log
	copy        *host.Copy
	env         *environment
	copies      copies
	synchronous func() bool
}

func newFrontLog(od *openDirectory) *frontLog {
	log := frontlog.New(frontlog.Config{
		Site: od.res.fronts, Journal: od.Journal, Logger: od.Dir.Log, WhenSafe: od.Applier.WhenSafe,
		RecordRing: func(number uint64) error { return od.Store.SetFrontLog(number) },
	})
	return &frontLog{Log: log, copy: od.Copy, env: od.res.environment, copies: od.res.copies, synchronous: od.syncMirror.Enabled}
}

// usable reports whether flushes may now be answered from the front log, a file on this node that holds recent writes
// until the journal is synced. They may not under synchronous mirroring, because a flush that another site must confirm
// needs a sync of the journal. They may not with several masters either, because then no node may be the only one to
// store a write.
func (f *frontLog) usable() bool {
	return f.env.fronts != nil && !f.synchronous() && !f.copies.severalMasters()
}

func (f *frontLog) describe() *api.FrontLog {
	counts, inUse := f.Counts()
	mode := frontlog.Off
	if f.usable() {
		mode = f.env.fronts.Mode()
	}
	return &api.FrontLog{Mode: string(mode), InUse: inUse, Frames: counts.Frames, Early: counts.Early, Flushes: counts.Flushes}
}

// settle checks that no acknowledged writes remain in the ring of an earlier opening. A ring is the file of a front
// log, which holds recent writes until the journal is synced. If the journal has all entries of the ring, settle
// removes the copy's reference to the ring.
func (f *frontLog) settle() error {
	c := offlineCopy{store: f.copy.Store, log: f.copy.Journal}
	if err := f.env.checkFrontSettled(c); err != nil {
		return err
	}
	return f.env.forgetFront(c)
}

func (f *frontLog) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), f.env.deps.Timeouts.FrontClose)
	defer cancel()
	return f.Close(ctx)
}

// rings returns the rings in the node's data folder, whichever process runs the NATS server now.
func (e *environment) rings() *ring.Folder {
	return ring.In(e.deps.FS, e.deps.Node.NATSDir(), e.deps.Log)
}

// checkFrontSettled returns [ring.ErrLost] if a copy refers to a ring, the file of a front log, with acknowledged
// entries that the copy's journal may lack. The ring number 0 means that the copy refers to no ring.
func (e *environment) checkFrontSettled(c offlineCopy) error {
	number, err := c.store.FrontLog()
	if err != nil || number == 0 {
		return err
	}
	return e.rings().Settled(c.log.Name(), number)
}

// forgetFront removes a copy's reference to a ring.
func (e *environment) forgetFront(c offlineCopy) error {
	if err := c.store.SetFrontLog(0); err != nil {
		return err
	}
	return e.rings().DropReceipt(c.log.Name())
}

func frontLost(err error) bool { return errors.Is(err, ring.ErrLost) }
