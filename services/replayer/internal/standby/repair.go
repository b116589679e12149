package standby

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/repair"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

const (
	// A node fills at most this many copies at a time. Directories with at most smallBytes ever written have their own
	// lane, so that they never wait for a large one.
	largeConcurrency = 2
	smallConcurrency = 8
	smallBytes       = 16 << 20
	// damageCheckInterval is how often the files are checked for quarantined images. rebuildIntervalMin is the minimum time between a
	// rebuild and another one for damage, because the disk's fault may persist.
	damageCheckInterval = 2 * time.Second
	rebuildIntervalMin  = time.Minute
)

// errDamaged means that the files have damage that only a rebuild repairs.
var errDamaged = errors.New("the copy is damaged")

// ErrNoSpaceForBoth is why a diverged copy is not replaced.
var ErrNoSpaceForBoth = errors.New("it has writes that the directory has lost, so it stays until the disk has space for a second copy")

// ErrOwnerDamaged is why a copy is not deleted to make room for its replacement.
var ErrOwnerDamaged = errors.New("it may have the only good copy of the owner's damaged blocks, " +
	"so it stays until those are repaired or overwritten, or the disk has space for a second copy")

// Lanes limit how many copies a node fills at a time. These transfers stay inside the site, so they do not wait in its
// sync queue.
type Lanes struct{ large, small chan struct{} }

// NewLanes returns empty lanes.
func NewLanes() Lanes {
	return Lanes{large: make(chan struct{}, largeConcurrency), small: make(chan struct{}, smallConcurrency)}
}

// enter waits until the node may fill one more standby, and returns the function to call when the filling has ended.
// Small and large directories have separate limits (lanes). at is the end of the directory's journal, whose count of
// bytes decides the lane.
func (l Lanes) enter(ctx context.Context, at events.Mark) (leave func(), err error) {
	lane := l.large
	if at.Bytes <= smallBytes {
		lane = l.small
	}
	select {
	case lane <- struct{}{}:
		return func() { <-lane }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Repairer fetches from the owner the data that the journal cannot provide. A first sync and a rebuild are the same
// procedure: a staging copy is filled and replaces the node's folder when it is complete, so that folder never contains
// a partial copy.
type Repairer struct {
	dir    *follow.Directory
	status *follow.Status
	heads  *OwnerHeads
	links  *link.Links
	lanes  Lanes

	filling     atomic.Bool
	bookmark    follow.Bookmark
	space       follow.SpaceGuard
	ownsStaging bool      // this repairer started the staging copy
	RebuiltAt   time.Time // when the last rebuild ended
}

// Rebuild makes one attempt to rebuild the standby: it fills a staging copy from the owner, and marks it as the
// replacement of the old files. It reuses the old blocks whose digests match the owner's. If the disk fills up, it
// deletes the old files, provided that the owner has all their writes. After a failure, it drops a staging copy that
// cannot be resumed.
func (rp *Repairer) Rebuild(ctx context.Context) error {
	owner, err := rp.heads.queryOwner(ctx)
	if err != nil {
		return err
	}
	if err := rp.checkSpace(); err != nil {
		return err
	}
	leave, err := rp.lanes.enter(ctx, owner.Position)
	if err != nil {
		return err
	}
	defer leave()

	rp.filling.Store(true)
	defer rp.filling.Store(false)
	fsys, folder := rp.dir.Service.FS, rp.dir.Folder()
	rp.status.Jobs.Meter.Store(nil)
	err = rp.replace(ctx)
	switch {
	case err == nil, errors.Is(err, follow.ErrIncomplete):
		rp.RebuiltAt = time.Now()
	case ctx.Err() != nil:
		return err
	case isFull(err) && rp.madeProgress():
		err = errors.Join(rp.freeSpace(ctx), err)
	}

	// The copy may only seem to be ahead of the journal, because a NATS server may reply with stale state. So the staging
	// copy is kept.
	if errors.Is(err, applier.ErrAhead) {
		return err
	}
	journalUnusable := applier.IsJournalError(err) || errors.Is(err, errJournalLost)
	badContent := errors.Is(err, follow.ErrIncomplete) || fault.CodeOf(err) == fault.Corrupt
	if follow.MustStartOver(err) || journalUnusable || badContent {
		err = errors.Join(err, store.DropStaging(fsys, folder))
	}
	return err
}

// madeProgress reports whether the last attempt stored any object.
func (rp *Repairer) madeProgress() bool {
	done, _ := rp.status.Jobs.Meter.Load().Extent()
	return done > 0
}

// replace fills the staging copy and marks it as the replacement of the old files.
func (rp *Repairer) replace(ctx context.Context) (err error) {
	old := &follow.Donor{}
	if old.Store, err = openOld(rp.dir.Directory); err != nil {
		return err
	}
	if old.Store != nil { // otherwise all data is transferred
		defer func() { _ = old.Store.Close() }() // it was only read
	}
	// Only the error matters here: it means that the old files must not be replaced now, so filling need not begin.
	if _, err := surplusOf(ctx, rp.dir, old.Store); err != nil {
		return err
	}
	return follow.Rebuild{
		Open:    rp.openStaging,
		Connect: rp.connect,
		CatchUp: func(ctx context.Context, s *follow.Session) error {
			if err := rp.fill(ctx, s, old); err != nil {
				return err
			}
			return follow.ErrCaughtUp
		},
		Swap: func(ctx context.Context, s *follow.Session) error { return rp.swap(ctx, s.Copy.Store, old) },
	}.Run(ctx)
}

// swap marks the staging copy as the replacement of old, the standby's present copy. That copy is a Donor because the
// resync could reuse its data. Its files are kept if they have writes that the owner lacks.
func (rp *Repairer) swap(ctx context.Context, staging *store.Store, old *follow.Donor) error {
	if err := old.CheckReplacement(staging); err != nil {
		return err
	}
	// The fencing token is revoked if this node has lost its seat for the directory. It must then not replace the copy.
	if err := rp.dir.Token.Check(ctx); err != nil {
		return err
	}
	if err := rp.copyResyncNumber(ctx, staging); err != nil {
		return err
	}
	keep, err := keepSurplus(ctx, rp.dir, old.Store) // compare again: the owner may have changed
	if err != nil {
		return err
	}
	// "InJournal" means that the new copy keeps the journal that it has followed, instead of needing a new one.
	return staging.BecomeReplacementInJournal(keep)
}

// freeSpace deletes the old files when the disk has no space for two copies, provided that the owner has all their
// writes, and can read them.
func (rp *Repairer) freeSpace(ctx context.Context) error {
	old, err := openOld(rp.dir.Directory)
	if err != nil {
		return err
	}
	s, err := surplusOf(ctx, rp.dir, old)
	if old != nil {
		err = errors.Join(err, old.Close())
	}
	switch {
	case err != nil:
		return err
	case s.exists:
		// The old files have writes that the owner lacks, so they stay. The staging copy then cannot be finished, and
		// would only keep the disk full.
		return errors.Join(ErrNoSpaceForBoth, store.DropStaging(rp.dir.Service.FS, rp.dir.Folder()))
	case old != nil:
		if err := rp.checkOwner(ctx); errors.Is(err, ErrOwnerDamaged) {
			return errors.Join(err, store.DropStaging(rp.dir.Service.FS, rp.dir.Folder()))
		} else if err != nil {
			return err
		}
	}
	if err := store.Destroy(rp.dir.Service.FS, rp.dir.Folder()); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return nil
}

// checkOwner makes the owner read all its blocks, and fails with [ErrOwnerDamaged] if any are left bad. Of an owner of
// release 0.6.0, only the damage counts that it knows already.
func (rp *Repairer) checkOwner(ctx context.Context) error {
	checkKnown := func() error {
		status, err := rp.heads.queryOwner(ctx)
		if err == nil && status.DamagedBlocks > 0 {
			return ErrOwnerDamaged
		}
		return err
	}
	if err := checkKnown(); err != nil {
		return err
	}

	s := rp.dir.Service
	owner := repair.Remote{Site: s.Node.Site.UUID, To: api.TargetFunc(func(ctx context.Context, call api.Call) error {
		ctx, cancel := context.WithTimeout(ctx, rp.dir.Timeouts.VerifyRequest)
		defer cancel()
		return api.ToHost(s.Bus.Conn(), rp.dir.ID).Send(ctx, call)
	})}
	_, _, err := owner.Exact(ctx, lineage.History{}) // to learn its level
	for at := (store.Cursor{}); err == nil && owner.HasPages() && at != repair.End(); {
		var page repair.PageReply
		page, err = owner.Page(ctx, repair.PageRequest{Depth: store.ReadAll, After: at, UpTo: repair.End()})
		at = page.Reached
	}
	if err != nil {
		return noOwner(err)
	}
	return checkKnown()
}

// copyResyncNumber records the owner's last resync as done in r. Otherwise the copy would repeat that resync when it
// takes over, and discard data without a request.
func (rp *Repairer) copyResyncNumber(ctx context.Context, r *store.Store) error {
	number, err := ownerResyncNumber(ctx, rp.dir)
	if err != nil {
		return err
	}
	return r.SetResynced(number)
}

// openStaging opens the staging copy, or creates it. A staging copy that this repairer did not start is dropped and
// started again if it has begun to replay a journal. Its files may contain parts of messages that this site's journal
// never had.
func (rp *Repairer) openStaging() (*store.Store, error) {
	staging, err := rp.dir.OpenStaging()
	if err == nil && !rp.ownsStaging && !follow.Unsynced(staging) {
		if err = errors.Join(staging.Close(), store.DropStaging(rp.dir.Service.FS, rp.dir.Folder())); err != nil {
			return nil, err
		}
		staging, err = rp.dir.OpenStaging()
	}
	if err == nil {
		rp.ownsStaging = true
	}
	return staging, err
}

// connect registers the staging copy with the owner, and returns the session that fills it. The owner then retains its
// journal and does not merge its layers. Objects travel over separate connections, so that they delay no other traffic
// of this node.
func (rp *Repairer) connect(ctx context.Context, staging *store.Store) (*follow.Session, error) {
	s := rp.dir.Service
	thisSite := events.PeerAdded{Peer: s.Node.Site.UUID, Site: s.Node.Site.Name, SameSite: true}
	src, err := follow.Dial(ctx, rp.links, thisSite, nil, rp.dir.Timeouts)
	if err != nil {
		return nil, err
	}
	src.Directory = rp.dir.ID
	src.Follower = s.Followers.Self()
	src.FollowerSite = s.Node.Site.UUID

	committed, _ := staging.Committed()
	err = src.Register(ctx, committed, follow.Unsynced(staging))
	if err == nil {
		src.Journal, err = rp.heads.openJournal(ctx)
	}
	if err != nil {
		src.Leave()
		if errors.Is(err, follow.ErrDisconnected) {
			return nil, err
		}
		return nil, noOwner(err)
	}

	return &follow.Session{
		Dir: rp.dir, Status: rp.status, Slot: &follow.Slot{},
		Bookmark: &rp.bookmark,
		Copy:     &follow.Copy{Copy: host.Borrow(rp.dir.Directory, staging, src.Journal, nil)},
		Source:   src,
	}, nil
}

// fill copies the owner's objects into the staging copy of s, reusing data of the old copy. It then replays the
// journal, but only as far as is needed to make the objects consistent, because a configured delay may have to hold
// back later messages.
func (rp *Repairer) fill(ctx context.Context, s *follow.Session, old *follow.Donor) error {
	next, staging := s.Copy, s.Copy.Store
	defer rp.status.SetProgress(nil)
	if next.Unsynced() {
		rp.dir.Log.Info("this node's copy is filled from the owner", "anew", old.Store != nil)
		if _, err := s.Fill(ctx, old); err != nil {
			return err
		}
	}
	if _, err := rp.heads.locate(ctx, staging, rp.bookmark.Start()); err != nil {
		return err
	}
	next.Applier.Rebase()
	if reach := staging.Reach(); reach != 0 {
		err := next.Applier.RunWhile(ctx, func(ctx context.Context) error {
			if err := replayTo(ctx, next, reach); err != nil {
				return err
			}
			return next.Applier.Drain(ctx)
		})
		if err != nil {
			return err
		}
	}
	// The messages up to here are applied already. Record them as due, so that the delay holds back only later ones.
	if delay, _ := rp.dir.OwnerDelay(); delay > 0 {
		return staging.Markers().RecordDue(next.Applier.LastSequence())
	}
	return nil
}

// run watches a standby's open copy until ctx ends. It returns errDamaged, which causes a rebuild, if an image is
// quarantined and there is an owner to rebuild from. Damaged blocks are no reason to rebuild, because the owner may
// have no better ones. run also checks whether a report of the journal's end has been missed.
//
// journalRecreated is set after a resync of the owner, for example. run then records the owner's last resync as done
// here too, so that the standby does not repeat it after a take-over.
func (rp *Repairer) run(ctx context.Context, own *follow.Copy, journalRecreated bool) error {
	needsResyncNumber := journalRecreated
	if needsResyncNumber {
		needsResyncNumber = rp.copyResyncNumber(ctx, own.Store) != nil
	}
	for wait.Sleep(ctx, wait.Until(damageCheckInterval)) {
		if needsResyncNumber {
			needsResyncNumber = rp.copyResyncNumber(ctx, own.Store) != nil
		}
		rp.heads.recoverLostHead(ctx, own.Applier.Marks().Logged.Position)
		cause := follow.CheckQuarantine(own.Store)
		if cause == nil || time.Since(rp.RebuiltAt) <= rebuildIntervalMin {
			continue
		}
		if _, err := rp.heads.queryOwner(ctx); err == nil {
			return fmt.Errorf("%w: %w", errDamaged, cause)
		}
	}
	return nil
}

// checkSpace returns an error if the disk has no space to continue filling the staging copy. If the node's writers have
// lacked space for a while, it also deletes the unfinished staging copy to make room for them.
func (rp *Repairer) checkSpace() error {
	fsys, folder := rp.dir.Service.FS, rp.dir.Folder()
	stagingBytes := func() uint64 {
		staging, err := store.Open(fsys, store.StagingDir(folder))
		if err != nil {
			return 0
		}
		defer func() { _ = staging.Close() }() // it was only read
		// A complete staging copy may be in the middle of replacing the old files, so it does not count as space to free.
		if staging.Complete() {
			return 0
		}
		return staging.Compactor().Used()
	}
	err := rp.space.Check(rp.dir.Service.Space, stagingBytes, rp.dir.Timeouts.Crowded, time.Now())
	if errors.Is(err, follow.ErrStartOver) {
		err = errors.Join(err, store.DropStaging(fsys, folder))
	}
	return err
}
