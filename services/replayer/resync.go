package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// resync prepares a new copy beside an old one. It lives until the new one takes the place, or is given up.
type resync struct {
	Parts

	finder *finder
	old    *donor
}

// errReplaced ends a life whose copy is to be replaced by the one beside it.
var errReplaced = errors.New("another copy takes the place of this one")

// run prepares a new copy from the directory's primary beside the old one until it can
// take the place of that: errReplaced. It goes on until ctx ends.
func (r *resync) run(ctx context.Context) error {
	r.standing.enter(Resyncing, nil)
	r.dir.Note(events.ResyncStarted, r.askedBy())
	delay := retryFirst
	for ctx.Err() == nil {
		r.standing.jobs.beginCopying(ctx, events.JobResync, r.old.lacksPoint)
		err := r.try(ctx)
		r.standing.hearing.setSource(nil)
		if ctx.Err() != nil || !errors.Is(err, errLookAgain) {
			r.slot.release()
		}
		switch {
		case errors.Is(err, errReplaced): // the old copy must not be gone on with
			return err
		case ctx.Err() != nil:
			return nil //nolint:nilerr // the end of ctx is how it ends
		case r.dir.Tenure.Over():
			return err
		case errors.Is(err, errSlot):
			continue
		case errors.Is(err, errPoorer) && r.old.lacksPoint && r.old.unasked: // it would only fail again
			r.dir.Log.Warn("the resync waits", "error", err)
			delay = r.dir.timeouts.StuckBackoff
		case errors.Is(err, errPoorer):
			r.standing.jobs.endCopying(ctx, events.JobFailed, err)
			return r.keepOld(err)
		case useless(err):
			r.dir.Log.Warn("the resync starts over", "error", err)
			if dropErr := store.Drop(r.dir.Service.FS, r.dir.Folder()); dropErr != nil {
				err = errors.Join(err, dropErr)
			}
		default:
			r.dir.Log.Warn("the resync waits", "error", err)
		}
		r.standing.enter(Resyncing, err)
		wait.Sleep(ctx, delay)
		delay = wait.Delay(delay, retryLast, 1)
	}
	return nil
}

// try goes on with the new copy from one source, as far as that leads.
func (r *resync) try(ctx context.Context) error {
	var src *remote
	return Rebuild{
		Open: r.dir.openBeside,
		Connect: func(ctx context.Context, staging *store.Store) (_ *following, err error) {
			if src, err = r.findGood(ctx, staging); err != nil {
				return nil, err
			}
			return r.newSession(staging, src), nil
		},
		CatchUp: func(ctx context.Context, s *following) error {
			return s.own.Tail.While(ctx, func(ctx context.Context) error {
				return s.attend(ctx, func(ctx context.Context) error { return r.prepare(ctx, s, src) })
			})
		},
		Swap: r.takePlace,
	}.Run(ctx)
}

// newSession returns the session that replicates from src into the staging copy, which borrows the source's journal.
func (r *resync) newSession(fresh *store.Store, src *remote) *following {
	next := &ownCopy{Copy: host.Borrow(r.dir.Directory, fresh, src.journal, func(ctx context.Context, mark events.Mark) error {
		if err := r.dir.Tenure.Check(ctx); err != nil {
			return err
		}
		if err := r.reporter.report(ctx, src.source, r.reporter.position(mark)); err != nil { // the next report makes up for it
			r.dir.Log.Debug("commit position of the new copy not published", "error", err)
		}
		return nil
	})}
	s := r.finder.adopt(next, src)
	r.standing.enter(Resyncing, nil)
	if mark, sequence := fresh.Committed(); sequence > 0 {
		s.startAt(sequence, mark)
	}
	return s
}

// prepare fills the new copy and has it follow the source's journal, without one of its own:
// after a crash it replays from there, where it is waited for. It returns errLevel when the
// copy is what the source was a moment ago.
func (r *resync) prepare(ctx context.Context, following *following, src *remote) error {
	next := following.own
	if next.unsynced() {
		if _, err := following.fill(ctx, r.old); err != nil {
			return fmt.Errorf("resync from site %s: %w", src.site, err)
		}
	} else if err := r.goesOn(ctx, next.Replica, src); err != nil {
		return err
	}
	read, err := following.reader(ctx)
	if err != nil {
		return fmt.Errorf("journal at site %s: %w", src.site, err)
	}
	started := time.Now()
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return following.carry(inner, read) })
	group.Go(func() error { return r.awaitLevel(inner, next, started) })
	return group.Wait()
}

// levelBytes is how far behind its source a copy may be that takes another's place, and
// levelWait how often that is looked at.
const (
	levelBytes = 4 << 20
	levelWait  = 50 * time.Millisecond
)

// awaitLevel returns errLevel once the copy may take another's place. It must have come as
// far as the source was safe when it was first heard from a moment on: what a crash had half
// applied is applied whole by then.
func (r *resync) awaitLevel(ctx context.Context, next *ownCopy, since time.Time) error {
	tick := time.NewTicker(levelWait)
	defer tick.Stop()
	reach := events.Position(0)
	for {
		changed := next.Tail.Changed()
		if err := r.slot.checkRoom(next.Replica); errors.Is(err, errStartOver) { // the replay waits for room by itself
			return err
		}
		if head := r.standing.hearing.HeadSince(since); head != nil {
			if reach == 0 {
				reach = head.Safe.Position
			}
			applied := next.Tail.Marks().Applied
			near := applied.Bytes+levelBytes >= head.Logged.Bytes || time.Since(since) > r.dir.timeouts.Level
			if next.Replica.Complete() && applied.Position >= reach && near {
				return errLevel
			}
		}
		select {
		case <-changed:
		case <-tick.C: // a head is no change of the tail
		case <-ctx.Done():
			return nil
		}
	}
}

// takePlace decides that the new copy takes the old one's place: from here on a crash does
// not stop it. The rest is done when the copy is opened anew.
func (r *resync) takePlace(ctx context.Context, s *following) error {
	if err := r.dir.Tenure.Check(ctx); err != nil { // another node may host the directory by now
		return err
	}
	fresh := s.own.Replica
	if err := r.old.CheckReplacement(fresh); err != nil {
		return err
	}
	var before []store.AsideImage
	if r.old.replica != nil {
		before = r.old.replica.AsideImages()
	}
	keep, err := r.keepRefused(fresh)
	if err != nil {
		return fmt.Errorf("keep what is given up: %w", err)
	}
	if err := r.standing.jobs.setDecided(ctx, true); err != nil {
		return err
	}
	if err := fresh.TakePlace(r.dir.asked.number, keep); err != nil {
		return err
	}
	r.standing.jobs.endCopying(ctx, events.JobCompleted, nil)
	r.standing.setProgress(nil)
	detail := fmt.Sprintf("%s: %d bytes travelled", r.askedBy(), s.src.travelled())
	if keep != "" {
		detail += "; what is given up is kept in images named NAME.conflict-" + keep
	}
	r.dir.Note(events.ResyncEnded, detail)
	r.dir.Damage().Restored(before, fresh.AsideImages())
	return errReplaced
}

// keepRefused notes what the old copy has that the new one has not, and returns under which
// name it is kept; empty if it is not to be, or there is nothing. A copy that never was
// complete has nothing that anybody could have seen.
func (r *resync) keepRefused(fresh *store.Store) (name string, err error) {
	if r.old.outdated && r.old.replica != nil && r.old.replica.Complete() && !r.dir.resyncDue(r.old.replica) {
		return r.keepOutdated(fresh)
	}
	if !r.dir.asked.keep || !r.old.exact() {
		return "", nil
	}
	ours := host.HistoryOf(r.old.replica)
	relation := lineage.Compare(ours, host.HistoryOf(fresh))
	if relation.Kind == lineage.Same || relation.Kind == lineage.Behind {
		return "", nil
	}
	images := r.old.replica.ImagesChangedSince(relation.Common.Position)
	if len(images) == 0 {
		return "", nil
	}
	name = ours.End.Position.String()
	// Positions are unique: what is kept under this name ended there too, and is the same.
	there, err := r.dir.Service.FS.Exists(store.Refused(r.dir.Folder(), name))
	if err != nil || there {
		return "", err
	}
	return name, host.NoteRefused(r.dir.Service.FS, r.dir.Folder(), ours.End.Position, images)
}

// keepOutdated is keepRefused for a copy that nobody gave up. It is replaced because another node went on with the
// site's journal, which does not prove that the source has all of it.
func (r *resync) keepOutdated(fresh *store.Store) (name string, err error) {
	relation := lineage.Compare(host.HistoryOf(r.old.replica), host.HistoryOf(fresh))
	if relation.Ours.ClaimsOnly() {
		return "", nil
	}
	return r.dir.NoteDiverged(r.old.replica, relation.Common.Position, 0)
}

// askedBy says who asked for a resync, for listeners.
func (r *resync) askedBy() string {
	if r.old.unasked {
		return "by itself"
	}
	return fmt.Sprintf("request %d", r.dir.asked.number)
}
