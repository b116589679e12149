package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/host"
	"tidemark/internal/host/source"
	"tidemark/internal/mirror/link"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/softmaster"
)

const (
	// replayGrace is how long a copy may replay at its first opening before it is presumed healthy. An acquire waits for
	// that report.
	replayGrace = time.Second
	// failuresMax is how many times in a row a copy may fail before it is rebuilt.
	failuresMax = 6
	// lockedTries is how often the files may be found locked before that is a fault. An owner that was presumed dead gets
	// a standby's seat while it is still closing the files.
	lockedTries = 3
)

var (
	// errAbsent means that the node has no complete copy of the directory.
	errAbsent = errors.New("its first sync has not ended")
	// errUnavailable means that the journal or the owner is unreachable, which is not a fault of the copy.
	errUnavailable = errors.New("the copy waits")
)

// Standby occupies a standby's seat. It updates the node's files from the journal that the owner writes at this site,
// and has them rebuilt whenever the journal does not continue them.
type Standby struct {
	Dir      *follow.Directory
	Status   *follow.Status
	Heads    *OwnerHeads
	health   *healthReporter
	Repairer *Repairer
	soft     *softmaster.Manager
	lost     LostJournals
	role     atomic.Pointer[events.Role]
}

// Config is what the standbys of a node share.
type Config struct {
	Links *link.Links
	Lanes Lanes
	Soft  *softmaster.Manager
	Lost  LostJournals // may be nil
}

// New returns the standby of a directory.
func New(dir *follow.Directory, role events.Role, c Config) *Standby {
	status := follow.NewStatus(dir, nil)
	heads := newOwnerHeads(dir)
	sb := &Standby{Dir: dir, Status: status, Heads: heads, soft: c.Soft, lost: c.Lost}
	sb.Repairer = &Repairer{dir: dir, status: status, heads: heads, links: c.Links, lanes: c.Lanes}
	sb.health = &healthReporter{
		dir: dir, status: status, heads: heads, filling: &sb.Repairer.filling,
		changed: make(chan struct{}, 1), reported: make(chan struct{}),
	}
	sb.SetRole(role)
	return sb
}

// SetRole sets the role of the copy's seat, which may change while the standby runs.
func (sb *Standby) SetRole(role events.Role) { sb.role.Store(&role) }

// Reported returns a channel that is closed once the copy's condition has been published.
func (sb *Standby) Reported() <-chan struct{} { return sb.health.reported }

// Condition returns the condition that the last attempt to open the copy found.
func (sb *Standby) Condition() host.Health { return sb.health.lastOpening() }

// ProbeDisk samples the disk's progress ahead of schedule, and has the resulting condition published.
func (sb *Standby) ProbeDisk() {
	sb.Status.Copy().ProbeDisk()
	wait.Wake(sb.health.changed)
}

// Directory implements [host.Runner].
func (sb *Standby) Directory() *host.Directory { return sb.Dir.Directory }

// Run maintains the copy until ctx ends or the seat is fenced.
func (sb *Standby) Run(ctx context.Context) {
	stopHeads, err := sb.Heads.listen()
	if err != nil {
		sb.health.set(events.CopyFaulty, err)
		return
	}
	defer stopHeads()
	stopStatus, err := sb.Dir.Serve(ctx, sb.handlers()...)
	if err != nil {
		sb.health.set(events.CopyFaulty, err)
		return
	}
	defer stopStatus()
	var reporting sync.WaitGroup
	reporting.Go(func() { sb.health.run(ctx) })
	salvage(ctx, sb.Dir, sb.lost)
	sb.keepOpen(ctx)
	sb.Dir.Cancel()
	reporting.Wait()
	if sb.Dir.Token.Revoked() {
		sb.Dir.Log.Error("the seat of this node's copy was fenced")
	}
}

// keepOpen opens the copy and follows the journal with it, and reopens or rebuilds it after each failure.
func (sb *Standby) keepOpen(ctx context.Context) {
	limit := sb.Dir.Timeouts.ReopenBackoff
	loop := host.ReopenLoop{Backoff: wait.Backoff{First: config.RetryBackoffMin, Max: limit}, ResetAfter: limit}
	var last error // of the previous attempt, until the copy is rebuilt
	locked := 0
	attempt := func(ctx context.Context) error {
		if sb.Dir.Token.Revoked() || errors.Is(last, errDamaged) { // only a rebuild helps
			return last
		}
		return sb.openAndServe(ctx)
	}
	loop.Run(ctx, attempt, func(ctx context.Context, err error) host.Decision {
		if ctx.Err() != nil || sb.Dir.Token.Revoked() {
			return host.StopReopening()
		}
		// A former owner at this node may still be closing the files, so the first few locked attempts count as no fault.
		if errors.Is(err, vfs.ErrLocked) && locked < lockedTries {
			locked++
			err = fmt.Errorf("%w: %w", errUnavailable, err)
		}
		waits := errors.Is(err, errUnavailable)
		// A server may reply with stale state, so a copy counts as ahead of the journal only if it is found so twice in a row.
		firstFoundAhead := errors.Is(err, applier.ErrAhead) && !errors.Is(last, applier.ErrAhead)
		last = err

		switch {
		case errors.Is(err, follow.ErrJournalChanged):
			sb.Heads.forget()
		case waits, firstFoundAhead:
			sb.health.setBlocked(err)
		default: // the files are at fault
			loop.Failures++
			sb.health.recordFailure(diskspace.WrapFull(err, sb.Dir.Folder()))
			if !needsRebuild(err, loop.Failures) {
				break
			}
			cause := sb.Repairer.Rebuild(ctx)
			if cause == nil || errors.Is(cause, follow.ErrIncomplete) {
				last = nil
				loop.Failures = 0
			}
			if cause == nil {
				return host.ReopenNow()
			}
			sb.health.setBlocked(cause)
			waits = errors.Is(cause, errUnavailable)
			// The disk has no room for a new copy next to the old one. Each rebuild briefly fills it, so wait longer.
			if errors.Is(cause, ErrNoSpaceForBoth) || errors.Is(cause, ErrOwnerDamaged) {
				sb.health.set(events.CopyFaulty, cause)
				wait.Sleep(ctx, sb.Dir.Timeouts.StuckBackoff)
			}
		}
		return host.ReopenAfter(func(delay time.Duration) { sb.sleep(ctx, delay, waits) })
	})
}

// needsRebuild reports whether reopening will not help a copy that has failed that many times in a row.
func needsRebuild(err error, failures int) bool {
	if errors.Is(err, errAbsent) || errors.Is(err, errDamaged) || errors.Is(err, store.ErrSyncDiverged) {
		return true
	}
	if errors.Is(err, errJournalLost) || applier.IsJournalError(err) || follow.IsBroken(err) {
		return true
	}
	return failures >= failuresMax && !errors.Is(err, vfs.ErrLocked) && !isFull(err)
}

// isFull reports whether err means that the disk is full.
func isFull(err error) bool { return diskspace.FullDisk(diskspace.WrapFull(err, "")) != "" }

// sleep waits about delay before the next attempt to open the copy. forOwner means that the attempt failed because the
// owner or the journal was unavailable. The wait then ends early when the owner publishes a head, which shows that it
// is back.
func (sb *Standby) sleep(ctx context.Context, delay time.Duration, forOwner bool) {
	wait.Sleep(ctx, wait.Jitter(config.RetryBackoffMin))
	var headArrived <-chan struct{}
	if forOwner {
		headArrived = sb.Heads.arrived
	}
	select {
	case <-time.After(wait.Jitter(max(0, delay-config.RetryBackoffMin))):
	case <-headArrived:
	case <-ctx.Done():
	}
}

// openAndServe opens the files, follows the journal with them, and closes them.
func (sb *Standby) openAndServe(ctx context.Context) (err error) {
	r, err := sb.openStore()
	if err != nil {
		return err
	}
	_, knownSequence := r.Committed()
	journal, err := sb.Heads.locate(ctx, r, 0)
	if err != nil {
		return errors.Join(err, r.Close())
	}
	safe, _ := safeAfterCheckpoint(r)
	_, foundSequence := r.Committed() // locate has recorded it
	journalRecreated := foundSequence != knownSequence

	own := &follow.Copy{Copy: host.NewStandbyCopy(sb.Dir.Directory, r, journal, applier.Config{
		Delay: sb.Dir.OwnerDelay, Clock: sb.Heads.primaryTime,
		OnCommit: func(inner context.Context, mark events.Mark) error {
			// While the copy closes, the commit is not announced, because a take-over may be waiting for the close. The
			// older position that stays on record only makes the journal retain more.
			if ctx.Err() != nil {
				return nil //nolint:nilerr // cancellation is a normal shutdown
			}
			return sb.health.announceCommitted(inner, mark)
		},
	})}
	own.OpenConflicts()
	own.Features = sb.features(own.Copy)
	defer func() { err = errors.Join(err, own.Close()) }()
	sb.Status.SetOpened(own)
	defer sb.Status.SetClosed(false)
	defer own.End()

	// ended is the error of recover or serve. A failure of the applier may have caused it, so the applier's error takes
	// precedence.
	var ended error
	err = own.Applier.RunWhile(ctx, func(ctx context.Context) error {
		ended = sb.recover(ctx, own, safe)
		if ended == nil {
			ended = sb.serve(ctx, own, journalRecreated)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return ended
}

// openStore opens the node's files. It returns errAbsent unless their first sync has ended.
func (sb *Standby) openStore() (*store.Store, error) {
	if err := sb.Dir.Service.Replace(sb.Dir.ID, sb.Dir.Name); err != nil {
		return nil, err
	}
	r, err := store.OpenCopy(sb.Dir.Service.FS, sb.Dir.Folder(), sb.Dir.ID)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, errAbsent
	case err != nil:
		return nil, err
	case follow.Unsynced(r):
		return nil, errors.Join(errAbsent, r.Close())
	}
	if err := store.DropFork(sb.Dir.Service.FS, sb.Dir.Folder()); err != nil { // left by a restore at a former owner
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// recover makes a newly opened standby consistent. It registers the standby as a follower of the journal, replays the
// journal to its end, and checkpoints. The replay must reach at least safe, because a crash may have left the messages
// up to that mark partly applied. If all this succeeds, it reports the standby healthy.
func (sb *Standby) recover(ctx context.Context, own *follow.Copy, safe events.Mark) error {
	// The acquire of the seat waits for the first report of health. So if the replay takes longer than replayGrace, a
	// complete copy is presumed healthy meanwhile.
	if own.Store.Complete() {
		presumption := time.AfterFunc(replayGrace, sb.health.presumeHealthy)
		defer presumption.Stop()
	}
	if err := sb.health.join(ctx, own.Applier.Marks().Committed); err != nil {
		return fmt.Errorf("%w: %w", errUnavailable, err)
	}
	if err := replayTo(ctx, own, applier.Everything); err != nil {
		return err
	}
	if own.Applier.Marks().Logged.Position < safe.Position {
		return fmt.Errorf("%w: the journal was not read to its end", errUnavailable)
	}
	if err := own.Applier.AwaitReplayed(ctx); err != nil {
		return err
	}
	if !own.Store.Complete() {
		return errAbsent
	}
	own.Replayed.Store(true)
	if _, err := own.Applier.Commit(ctx); err != nil {
		return err
	}
	sb.health.set(events.CopySound, nil)
	return nil
}

// serve follows the journal, and compacts, repairs and purges the files, until ctx ends or a task fails.
func (sb *Standby) serve(ctx context.Context, own *follow.Copy, journalRecreated bool) error {
	handlers := append(source.ComparisonHandlers(own.Copy, own.Consistent), own.Features.Handlers()...)
	stop, err := sb.Dir.Serve(ctx, handlers...)
	if err != nil {
		return fmt.Errorf("%w: %w", errUnavailable, err)
	}
	defer stop()
	group, inner := errgroup.WithContext(ctx)
	reader := &reader{own: own, heads: sb.Heads, whileFull: sb.Status.WhileFull}
	group.Go(func() error { return reader.run(inner) })
	group.Go(func() error { return own.Compaction.Run(inner) })
	group.Go(func() error { return own.Repairs.Run(inner) })
	group.Go(func() error { return sb.Repairer.run(inner, own, journalRecreated) })
	stopFeatures := own.Features.Start(inner, group, host.Recovered)
	defer stopFeatures()
	return group.Wait()
}

// openPollInterval is how often an export checks whether the copy is open yet.
const openPollInterval = 20 * time.Millisecond

// describe returns the copy's status. It sends no request.
func (sb *Standby) describe(context.Context) (api.Status, error) {
	s := sb.Dir.Status(*sb.role.Load())
	now := time.Now()
	health := sb.health.effective(sb.health.evaluate(now))
	sb.health.mu.Lock()
	blocked, caughtUp := sb.health.blockedBy, sb.health.caughtUp
	sb.health.mu.Unlock()
	if cause := cmp.Or(blocked, health.Cause); cause != nil {
		s.SetError(cause)
	}

	own := sb.Status.Copy()
	filling := sb.Repairer.filling.Load()
	switch {
	case health.Condition == events.CopyAbsent:
		s.State = string(follow.Syncing)
	case filling:
		s.State = string(follow.Resyncing)
	case health.Condition == events.CopyFaulty:
		s.State = string(follow.Errored)
	case own == nil || !own.Consistent():
		s.State = string(follow.Stopped)
	default:
		s.State = string(follow.Replaying)
	}

	s.Progress = sb.Status.Progress(now)
	marks := sb.Status.Marks()
	s.Position = marks.Logged
	s.Safe = marks.Safe
	s.Applied = marks.Applied
	s.Committed = marks.Committed
	if own != nil {
		own.Describe(&s)
	}
	s.Tag = s.Applied.Position.Tag()
	s.FullDisk = diskspace.FullDisk(sb.Status.Shortage())

	head, at := sb.Heads.newest()
	if s.Position.Position > head.Logged.Position {
		head.Logged = s.Position
	}
	// An owner that sends no heads writes nothing, so its last head counts as current. The time on the owner's clock is
	// estimated as that head's time, plus the time since the head arrived.
	ownerNow := events.InstantOf(now)
	if head.At != 0 {
		ownerNow = head.At + events.Instant(now.Sub(at))
	}
	s.Lag = follow.StandbyLag(head.Logged, s.Applied, ownerNow, caughtUp, now)
	return s, nil
}

// Served implements [host.Hosted].
func (sb *Standby) Served() (*store.Store, error) {
	own, err := sb.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.Store, nil
}

// ServedCopy returns the copy if clients may read it, and otherwise the reason.
func (sb *Standby) ServedCopy() (*follow.Copy, error) {
	if own := sb.Status.Copy(); own != nil && own.Consistent() {
		return own, nil
	}
	switch v := sb.health.lastOpening(); v.Condition {
	case events.CopyAbsent:
		return nil, errors.Join(fault.New(fault.NotReady, "the copy of %s here is not complete yet: %w", sb.Dir.Name, errAbsent), nbd.ErrWithheld)
	case events.CopyFaulty:
		return nil, fault.New(fault.NotReady, "the copy of %s here is being repaired; read at another node: %s", sb.Dir.Name, v.Cause)
	default:
		return nil, fault.New(fault.NotReady, "the copy of %s here is not open yet", sb.Dir.Name)
	}
}

// Kept implements [host.Hosted].
func (sb *Standby) Kept() *host.Conflicts {
	if own := sb.Status.Copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// handlers returns the request handlers of the seat.
func (sb *Standby) handlers() []rpc.Handler {
	return []rpc.Handler{
		api.DirectoryStatus.Handle(sb.Dir.ID, func(ctx context.Context, _ api.Nothing) (api.Status, error) { return sb.describe(ctx) }),
		scrub.SendOrder.Handle(sb.Dir.ID, sb.Dir.Scrubs.Answer),
		api.ImageRemove.Handle(sb.Dir.ID, func(_ context.Context, r api.ImageRequest) (api.Nothing, error) {
			if kept := sb.Kept(); kept != nil {
				return api.Nothing{}, kept.Remove(r.Image)
			}
			return api.Nothing{}, fault.New(fault.NotReady,
				"the copy of %s at node %s is not open: try again later", sb.Dir.Name, sb.Dir.Service.Node.Name)
		}),
	}
}

// Export implements [host.Hosted].
func (sb *Standby) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	ctx, cancel := context.WithTimeout(ctx, sb.Dir.Timeouts.Export)
	defer cancel()
	own, err := sb.ServedCopy()
	for err != nil && sb.isOpening() && wait.Sleep(ctx, openPollInterval) {
		own, err = sb.ServedCopy()
	}
	if err != nil {
		return nil, err
	}

	// A soft copy is read however far it lags, unless it is in the middle of a restore, when its images cannot be opened.
	// The owner may have finished that restore, so the copy catches up first.
	role := *sb.role.Load()
	_, restoring := own.Store.Jobs().Find(store.Job.Restores)
	if !role.Soft() || restoring {
		if err := sb.awaitCaughtUp(ctx, own); err != nil {
			return nil, err
		}
	}
	if image, ok := own.Store.Lookup(name.Image); ok && image.Local() {
		return nil, fault.New(fault.NotPrimary,
			"image %s has the feature %s, and no content at a copy: read it at the owner's node", name, events.FeatureLocal)
	}

	export, err := own.OpenReadOnly(name, func() {})
	if err != nil || role != events.SoftMaster {
		return export, err
	}
	image, isImage := export.Content.(*store.Image)
	if isImage && sb.Dir.Config.IsSoftMaster(sb.Dir.ID, sb.Dir.Service.Node.Name) {
		return sb.soft.Export(ctx, sb.Dir.ID, export.Info(), image, own.Store)
	}
	return export, nil
}

// isOpening reports whether a copy that is not served is about to be.
func (sb *Standby) isOpening() bool {
	condition := sb.health.lastOpening().Condition
	return !sb.Dir.Token.Revoked() && (condition == "" || condition == events.CopySound)
}

// awaitCaughtUp waits until the standby has applied everything that reads at the owner return now. If the owner is
// unreachable, it returns nil at once, and the standby is read as it is. No new write is acknowledged without an owner.
func (sb *Standby) awaitCaughtUp(ctx context.Context, own *follow.Copy) error {
	// An earlier step of the NBD handshake may have used up ctx. The query must not fail for that reason, because the
	// owner would then count as unreachable.
	owner, err := sb.Heads.queryOwner(context.WithoutCancel(ctx))
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	shown := owner.Position.Position
	if owner.Role != events.Master { // reads at a replica's owner show only what it has applied, perhaps with a delay
		shown = owner.Applied.Position
		own.Applier.MakeDue(shown) // a pause may have stopped this copy at an earlier position than the owner
	}
	if err := own.Applier.AwaitApplied(ctx, shown); err != nil {
		return fault.New(fault.NotReady, "the copy of %s here is at %v, and its owner at %v: try again, or read at node %s",
			sb.Dir.Name, own.Applier.Marks().Applied.Position, shown, owner.Node)
	}
	return nil
}
