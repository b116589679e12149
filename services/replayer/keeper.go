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
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/mirror/link"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

const (
	// replayPatience is how long a copy that is opened for the first time may replay before it is called sound
	// all the same: an acquire waits for that word.
	replayPatience = time.Second
	// reopenTries is how often in a row files may fail before they are made anew.
	reopenTries = 6
	// lockedTries is how often files may be found locked before that is a fault. An owner that was taken for dead
	// gets the seat of a copy while it still closes them.
	lockedTries = 3
)

var (
	// errAbsent says that a node has nothing complete of a directory.
	errAbsent = errors.New("its first sync has not ended")
	// errAway says that the journal or the owner cannot be asked now, which is no fault of the copy.
	errAway = errors.New("the copy waits")
)

// keeper holds the seat of a copy: it keeps the node's files of a directory up from the journal that the owner
// writes at this site, and has them mended whenever that does not continue them.
type keeper struct {
	dir      *directory
	standing *standing
	heads    *ownerHeads
	health   *health
	mender   *mender
	soft     *softMasters
	lost     LostJournals
	role     atomic.Pointer[events.Role]
}

// Config is what the standbys of a node share.
type standbyConfig struct {
	Links *link.Links
	Lanes lanes
	Soft  *softMasters
	Lost  LostJournals // may be nil
}

// New returns the standby of a directory.
func newKeeper(dir *directory, role events.Role, c standbyConfig) *keeper {
	status, heads := newStanding(dir, nil), newOwnerHeads(dir)
	k := &keeper{dir: dir, standing: status, heads: heads, soft: c.Soft, lost: c.Lost}
	k.mender = &mender{dir: dir, standing: status, heads: heads, links: c.Links, lanes: c.Lanes}
	k.health = &health{
		dir: dir, standing: status, heads: heads, filling: &k.mender.filling,
		changed: make(chan struct{}, 1), reported: make(chan struct{}),
	}
	k.SetRole(role)
	return k
}

// SetRole sets the role of the copy's seat, which may change while the standby runs.
func (k *keeper) SetRole(role events.Role) { k.role.Store(&role) }

// Reported returns a channel that is closed once the copy's condition has been published.
func (k *keeper) Reported() <-chan struct{} { return k.health.reported }

// Condition returns the condition that the last attempt to open the copy found.
func (k *keeper) Condition() verdict { return k.health.last() }

// ProbeDisk samples the disk's progress ahead of schedule, and has the resulting condition published.
func (k *keeper) ProbeDisk() {
	k.health.pulse.feel(k.standing.copy())
	signal(k.health.changed)
}

// Directory implements [host.Runner].
func (k *keeper) Directory() *host.Directory { return k.dir.Directory }

// Run keeps the copy until ctx ends, or the seat is fenced.
func (k *keeper) Run(ctx context.Context) {
	stopHeads, err := k.heads.listen()
	if err != nil {
		k.health.set(events.CopyFaulty, err)
		return
	}
	defer stopHeads()
	stopStatus, err := k.dir.Serve(ctx, k.handlers()...)
	if err != nil {
		k.health.set(events.CopyFaulty, err)
		return
	}
	defer stopStatus()
	var telling sync.WaitGroup
	telling.Go(func() { k.health.tell(ctx) })
	salvage(ctx, k.dir, k.lost)
	k.keepOpen(ctx)
	k.dir.Cancel()
	telling.Wait()
	if k.dir.Tenure.Over() {
		k.dir.Log.Error("the seat of this node's copy was fenced")
	}
}

// keepOpen has the copy live one life after the other, and mended in between if it has to be.
func (k *keeper) keepOpen(ctx context.Context) {
	backoff := wait.Backoff{First: retryFirst, Max: k.dir.timeouts.ReopenBackoff}
	failures, locked := 0, 0
	var err error
	for ctx.Err() == nil && !k.dir.Tenure.Over() {
		began, before := time.Now(), err
		if !errors.Is(before, errDamaged) { // opened again, the files would not remember what cannot be read
			err = k.live(ctx)
		}
		if ctx.Err() != nil || k.dir.Tenure.Over() {
			return
		}
		if time.Since(began) > k.dir.timeouts.ReopenBackoff {
			backoff.Reset()
			failures = 0
		}
		if errors.Is(err, vfs.ErrLocked) && locked < lockedTries {
			locked++
			err = fmt.Errorf("%w: %w", errAway, err)
		}
		waits := errors.Is(err, errAway)
		switch {
		case errors.Is(err, errMoved):
			k.heads.forget()
		case waits, errors.Is(err, applier.ErrAhead) && !errors.Is(before, applier.ErrAhead): // a server may answer with the past
			k.health.waitsFor(err)
		default:
			failures++
			k.health.failed(diskspace.Named(err, k.dir.Folder()))
			if !needsMending(err, failures) {
				break
			}
			why := k.mender.mend(ctx)
			if why == nil || errors.Is(why, errPoorer) {
				err, failures = nil, 0
			}
			if why == nil {
				continue
			}
			k.health.waitsFor(why)
			waits = errors.Is(why, errAway)
			if errors.Is(why, errNoRoomForBoth) { // each try fills the disk for a moment
				k.health.set(events.CopyFaulty, why)
				wait.Sleep(ctx, k.dir.timeouts.StuckBackoff)
			}
		}
		k.rest(ctx, backoff.Next(), waits)
	}
}

// needsMending reports whether opening a copy again does not help, after it has failed so many times in a row.
func needsMending(err error, failures int) bool {
	if errors.Is(err, errAbsent) || errors.Is(err, errDamaged) || errors.Is(err, errGivenUp) || errors.Is(err, store.ErrAstray) {
		return true
	}
	return applier.InJournal(err) || broken(err) || failures >= reopenTries && !errors.Is(err, vfs.ErrLocked) && !isFull(err)
}

func isFull(err error) bool { return diskspace.FullDisk(diskspace.Named(err, "")) != "" }

// rest waits before the next try. One who waits for an owner goes on as soon as one is heard.
func (k *keeper) rest(ctx context.Context, delay time.Duration, forOwner bool) {
	wait.Sleep(ctx, wait.Jitter(retryFirst))
	var heard <-chan struct{}
	if forOwner {
		heard = k.heads.news
	}
	select {
	case <-time.After(wait.Jitter(delay - retryFirst)):
	case <-heard:
	case <-ctx.Done():
	}
}

// live opens the files, follows the journal with them, and closes them.
func (k *keeper) live(ctx context.Context) (err error) {
	r, err := k.openReplica()
	if err != nil {
		return err
	}
	_, believed := r.Committed()
	journal, err := k.heads.locate(ctx, r, 0)
	if err != nil {
		return errors.Join(err, r.Close())
	}
	noted, _ := notedAhead(r)
	_, found := r.Committed()
	own := &ownCopy{Copy: host.BorrowAsSeated(k.dir.Directory, r, journal, applier.Config{
		Delay: k.dir.ownersDelay, Clock: k.heads.primaryTime,
		OnCommit: func(inner context.Context, mark events.Mark) error {
			if ctx.Err() != nil { // a take-over may be waiting, and an older position only keeps more
				return nil //nolint:nilerr // the end of ctx is no failure
			}
			return k.health.committed(inner, mark)
		},
	})}
	own.OpenConflicts()
	defer func() { err = errors.Join(err, own.Close()) }()
	k.standing.became(own)
	defer k.standing.putDown(false)
	defer own.End()
	var ended error // what the tail fails of comes first: the rest may be a consequence
	if err := own.Tail.While(ctx, func(ctx context.Context) error {
		if ended = k.recover(ctx, own, noted); ended == nil {
			ended = k.serve(ctx, own, found != believed)
		}
		return nil
	}); err != nil {
		return err
	}
	return ended
}

// openReplica opens the node's files, if they have been complete.
func (k *keeper) openReplica() (*store.Store, error) {
	if err := k.dir.Service.Replace(k.dir.ID, k.dir.Name); err != nil {
		return nil, err
	}
	r, err := store.Open(k.dir.Service.FS, k.dir.Folder())
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, errAbsent
	case err != nil:
		return nil, err
	case unsynced(r):
		return nil, errors.Join(errAbsent, r.Close())
	}
	if err := store.DropFork(k.dir.Service.FS, k.dir.Folder()); err != nil { // as an owner's restore leaves it
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// recover applies again whatever the files may hold parts of, at least up to noted, and saves that: files that
// take it are sound.
func (k *keeper) recover(ctx context.Context, own *ownCopy, noted events.Mark) error {
	if own.Replica.Complete() {
		defer time.AfterFunc(replayPatience, k.health.presumeSound).Stop()
	}
	if err := k.health.join(ctx, own.Tail.Marks().Committed); err != nil {
		return fmt.Errorf("%w: %w", errAway, err)
	}
	if err := replayTo(ctx, own, applier.Everything); err != nil {
		return err
	}
	if own.Tail.Marks().Logged.Position < noted.Position {
		return fmt.Errorf("%w: the journal was not read to its end", errAway)
	}
	if err := own.Tail.AwaitReplayed(ctx); err != nil {
		return err
	}
	if !own.Replica.Complete() {
		return errAbsent
	}
	own.replayed.Store(true)
	if _, err := own.Tail.Commit(ctx); err != nil {
		return err
	}
	k.health.set(events.CopySound, nil)
	return nil
}

// serve follows the journal, and looks after the files, until ctx ends or something fails.
func (k *keeper) serve(ctx context.Context, own *ownCopy, rejoined bool) error {
	group, inner := errgroup.WithContext(ctx)
	reader := &reader{own: own, heads: k.heads, whileFull: k.standing.whileFull}
	group.Go(func() error { return reader.run(inner) })
	group.Go(func() error { return own.Compaction.Run(inner) })
	group.Go(func() error { return k.mender.tend(inner, own, rejoined) })
	group.Go(func() error {
		silent := host.DamageWatch{Log: k.dir.Log, Note: func(string, events.Lifecycle, string) {}, Stir: k.dir.Stir} // the owner tells
		trash := host.NewTrash(own.Catalog(), k.dir.Folder(), silent)
		trash.Keep = func() (time.Duration, <-chan struct{}) {
			changed := k.dir.configured.changes()
			return k.dir.configured.ownersSettings(k.dir.ID).KeepRemoved, changed
		}
		trash.Run(inner)
		return nil
	})
	return group.Wait()
}
