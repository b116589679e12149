package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
	"tidemark/internal/stream/surplus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

// Resync fills a staging copy to replace an old one. It lasts until the swap, or until it is abandoned.
type Resync struct {
	follow.Parts

	selector *Selector
	old      *follow.Donor
	surplus  *surplus.Surplus // of the old copy over the present source; nil if that is not known
	loggedAt time.Time        // by logWait
}

// run fills the staging copy from the directory's primary, and retries after failures. It returns errReplaced when the
// directory must be reopened, normally to swap in the staging copy, and nil when ctx ends. Any other error means that
// the node was fenced or the resync was abandoned.
func (r *Resync) run(ctx context.Context) error {
	r.Status.Enter(follow.Resyncing, nil)
	r.Dir.Emit(events.ResyncStarted, r.trigger())
	delay := config.RetryBackoffMin
	for ctx.Err() == nil {
		r.Status.Jobs.BeginCopying(ctx, events.JobResync, r.old.LacksRestorePoint)
		err := r.attempt(ctx)
		r.Status.Primary.SetSource(nil)
		if ctx.Err() != nil || !errors.Is(err, follow.ErrReconnect) {
			r.Slot.Release()
		}
		switch {
		case errors.Is(err, errReplaced): // the old copy must not be used any more
			return err
		case ctx.Err() != nil:
			return nil //nolint:nilerr // cancellation is a normal shutdown
		case r.Dir.Token.Revoked():
			return err
		case errors.Is(err, follow.ErrSlotGranted): // the resync's turn came after a long wait, so choose the source again
			continue
		case errors.Is(err, follow.ErrIncomplete) && r.old.LacksRestorePoint && r.old.Automatic:
			// The resync keeps trying. Reopening the old copy would not help, because it lacks a restore point that the
			// journal needs, and would only fail again.
			r.logWait(err)
			delay = r.Dir.Timeouts.StuckBackoff
		case errors.Is(err, follow.ErrIncomplete):
			r.Status.Jobs.EndCopying(ctx, events.JobFailed, err)
			return r.keepOld(err)
		case follow.MustStartOver(err):
			r.Dir.Log.Warn("the resync starts over", "error", err)
			if dropErr := store.DropStaging(r.Dir.Service.FS, r.Dir.Folder()); dropErr != nil {
				err = errors.Join(err, dropErr)
			}
		default:
			r.logWait(err)
		}
		r.Status.Enter(follow.Resyncing, err)
		wait.Sleep(ctx, max(delay, r.Status.AbsenceDelay(err)))
		delay = wait.Delay(delay, config.RetryBackoffMax, 1)
	}
	return nil
}

// waitLogInterval spaces the warnings of a resync that waits, which it may do for weeks, and on a full disk.
const waitLogInterval = 10 * time.Minute

// logWait logs why an attempt has failed. It warns at most once in waitLogInterval, and never of a mere reconnection.
// Other failures are logged at the debug level, because the status always shows the latest cause.
func (r *Resync) logWait(err error) {
	log := r.Dir.Log.Debug
	if time.Since(r.loggedAt) >= waitLogInterval && !errors.Is(err, follow.ErrReconnect) {
		log = r.Dir.Log.Warn
		r.loggedAt = time.Now()
	}
	log("the resync waits", "error", err)
}

// attempt continues the staging copy from one source, up to the swap or the first failure.
func (r *Resync) attempt(ctx context.Context) error {
	if err := checkJournalReplaceable(ctx, r.Dir); err != nil {
		return err
	}
	var src *Remote
	return follow.Rebuild{
		Open: r.Dir.OpenStaging,
		Connect: func(ctx context.Context, staging *store.Store) (_ *follow.Session, err error) {
			if src, err = r.connect(ctx, staging); err != nil {
				return nil, err
			}
			return r.newSession(staging, src), nil
		},
		CatchUp: func(ctx context.Context, s *follow.Session) error {
			return s.Copy.Applier.RunWhile(ctx, func(ctx context.Context) error {
				return s.Supervise(ctx, func(ctx context.Context) error { return r.catchUp(ctx, s, src) })
			})
		},
		Swap: r.swap,
	}.Run(ctx)
}

// newSession returns the session that replicates from src into the staging copy. The staging copy has no journal of its
// own, and replays directly from the source's journal.
func (r *Resync) newSession(staging *store.Store, src *Remote) *follow.Session {
	onCommit := func(ctx context.Context, mark events.Mark) error {
		if err := r.Dir.Token.Check(ctx); err != nil {
			return err
		}
		r.report(ctx, src, mark)
		return nil
	}
	next := &follow.Copy{Copy: host.Borrow(r.Dir.Directory, staging, src.Journal, onCommit)}
	s := r.selector.NewSession(next, src)
	r.Status.Enter(follow.Resyncing, nil)
	return s
}

// report tells the source how far the staging copy has come. The next report makes up for a failure.
func (r *Resync) report(ctx context.Context, src *Remote, mark events.Mark) {
	if err := r.Reporter.Report(rpc.WithCopying(ctx), src.Source, r.Reporter.Position(mark)); err != nil {
		r.Dir.Log.Debug("commit position of the new copy not published", "error", err)
	}
}

// dateDivergence finds out whether and when the old copy, which this resync replaces, diverged from the history of src.
// It records the time in the status. A diverged copy lacks everything that was written since then, so its lag is
// counted from that time.
func (r *Resync) dateDivergence(ctx context.Context, src *Remote) error {
	own := r.Status.Copy()
	if own == nil || r.old.Automatic { // an automatic resync refuses a diverged copy; see checkCovers
		return nil
	}
	ctx, cancel := src.RequestContext(ctx, r.Dir.Timeouts.Request)
	defer cancel()
	local := host.HistoryOf(own.Store)
	remote, err := src.fetchHistory(ctx, local)
	if err != nil {
		return err
	}
	var split *api.Split
	d := r.selector.divergence(own, src, local, remote)
	if d.Relation.Kind == lineage.Diverged {
		split = d.Describe(ctx, src.remoteCopy())
	} else if d.Relation.Kind == lineage.OtherDirectory && len(remote.Tags) > 0 { // a namesake lacks all of the history
		split = &api.Split{CommonExact: true, CommonTime: remote.Tags[0].Mark.Time}
	}
	r.Status.Primary.SetDiverged(split)
	return nil
}

// catchUp fills the staging copy and follows the source's journal with it. The copy has no journal of its own. After a
// crash it replays from the source's journal, which keeps the messages that a registered copy still needs. catchUp
// returns [follow.ErrCaughtUp] when the copy has a recent state of the source.
func (r *Resync) catchUp(ctx context.Context, session *follow.Session, src *Remote) error {
	next := session.Copy
	if next.Unsynced() {
		if _, err := session.Fill(ctx, r.old); err != nil {
			return fmt.Errorf("resync from site %s: %w", src.Site, err)
		}
	} else if err := r.CheckResumable(ctx, next.Store, src); err != nil {
		return err
	}
	read, err := session.OpenReader(ctx)
	if err != nil {
		return fmt.Errorf("journal at site %s: %w", src.Site, err)
	}
	started := time.Now()
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return session.Replicate(inner, read) })
	group.Go(func() error { return r.awaitCaughtUp(inner, next, started) })
	return group.Wait()
}

// swapBacklogBytesMax is the largest backlog with which a staging copy is swapped in, and swapPollInterval how often
// that is checked.
const (
	swapBacklogBytesMax = 4 << 20
	swapPollInterval    = 50 * time.Millisecond
)

// awaitCaughtUp waits until the staging copy (next) may replace the old copy, and then returns [follow.ErrCaughtUp]. It
// returns nil if ctx ends first. since is the time at which the staging copy began to follow the source.
//
// The staging copy must be complete. It must also have reached a target: the durable position in the primary's first
// head after that time. Any message that a crash left half applied is then fully applied. Finally, its backlog must be
// small, unless it has already tried to catch up for Timeouts.Level.
func (r *Resync) awaitCaughtUp(ctx context.Context, next *follow.Copy, since time.Time) error {
	tick := time.NewTicker(swapPollInterval)
	defer tick.Stop()
	target := events.Position(0)
	for {
		changed := next.Applier.Changed()
		// Any other lack of space is ignored here, because the replay itself waits for space.
		if err := r.Slot.CheckSpace(next.Store); errors.Is(err, follow.ErrStartOver) {
			return err
		}
		if head := r.Status.Primary.HeadSince(since); head != nil {
			target = cmp.Or(target, head.Safe.Position)
			applied := next.Applier.Marks().Applied
			smallBacklog := applied.Bytes+swapBacklogBytesMax >= head.Logged.Bytes
			nearEnough := smallBacklog || time.Since(since) > r.Dir.Timeouts.Level
			if next.Store.Complete() && applied.Position >= target && nearEnough {
				return follow.ErrCaughtUp
			}
		}
		select {
		case <-changed:
		case <-tick.C: // a new head does not signal changed
		case <-ctx.Done():
			return nil
		}
	}
}

// swap durably marks the staging copy as the replacement, ends the job, and returns errReplaced on success. The next
// opening exchanges the folders.
func (r *Resync) swap(ctx context.Context, s *follow.Session) error {
	if err := checkJournalReplaceable(ctx, r.Dir); err != nil {
		return err
	}
	if err := r.Dir.Token.Check(ctx); err != nil { // another node may host the directory by now
		return err
	}
	staging := s.Copy.Store
	staging.FinishRecovery() // catching up has reapplied whatever a crash had left half applied
	if err := r.old.CheckReplacement(staging); err != nil {
		return err
	}

	var quarantinedBefore []store.QuarantinedImage
	if r.old.Store != nil {
		quarantinedBefore = r.old.Store.QuarantinedImages()
	}
	keep, err := r.keepConflicts(staging)
	if err != nil {
		return fmt.Errorf("keep the discarded writes: %w", err)
	}
	if err := r.Status.Jobs.SetDecided(ctx, true); err != nil {
		return err
	}
	if err := staging.BecomeReplacement(r.Dir.Resync.Number, keep); err != nil {
		return err
	}

	r.Status.Jobs.EndCopying(ctx, events.JobCompleted, nil)
	r.Status.SetProgress(nil)
	detail := fmt.Sprintf("%s: %d bytes travelled", r.trigger(), s.Source.Transferred())
	if keep != "" {
		detail += "; the discarded writes are kept in images named NAME.conflict-" + keep
	}
	r.Dir.Emit(events.ResyncEnded, detail)
	r.Dir.Damage().ReportRestored(quarantinedBefore, staging.QuarantinedImages())
	return errReplaced
}

// keepConflicts preserves the writes that a resync discards. It records which images of the old copy have writes that
// staging lacks, so that they can be shown as read-only conflict images. It returns the name under which the old copy
// is to be retained.
//
// An empty name means that the old copy is not retained: the operator did not ask for that, or no image has such
// writes. A copy that was never complete is not retained either, because no client can have seen its data.
func (r *Resync) keepConflicts(staging *store.Store) (name string, err error) {
	completeButOutdated := r.old.Outdated && r.old.Store != nil && r.old.Store.Complete()
	if completeButOutdated && !r.Dir.ResyncDue(r.old.Store) {
		return r.keepOutdated(staging)
	}
	if !r.Dir.Resync.Keep || !r.old.VersionsReliable() {
		return "", nil
	}

	local := host.HistoryOf(r.old.Store)
	relation := lineage.Compare(local, host.HistoryOf(staging))
	if relation.Kind == lineage.Same || relation.Kind == lineage.Lagging {
		return "", nil
	}
	images := r.old.Store.ImagesChangedSince(relation.Common.Position)
	// An image needs no conflict image if the new copy has the same writes to it (see findSurplus).
	if s := r.surplus; s != nil && s.Through <= staging.Applied().Position {
		images = slices.DeleteFunc(images, func(id events.ImageID) bool { return !s.Concerns(id) })
	}
	if len(images) == 0 {
		return "", nil
	}

	name = local.End.Position.String()
	// Positions are unique, so a copy already retained under this name has the same content.
	exists, err := r.Dir.Service.FS.Exists(store.RefusedDir(r.Dir.Folder(), name))
	if err != nil || exists {
		return "", err
	}
	return name, host.MarkRefused(r.Dir.Service.FS, r.Dir.Folder(), local.End.Position, images)
}

// surplusTimeout bounds the search for the writes that both sides have. Giving up only keeps needless conflict images.
const surplusTimeout = 30 * time.Second

// findSurplus compares the journals of the old copy and of src after their divergence, to find the writes that only the
// old copy has. Images without such writes need not be kept as conflict images. It returns nil if no conflict images
// are to be kept, or if the comparison is not possible.
func (r *Resync) findSurplus(ctx context.Context, src *Remote) *surplus.Surplus {
	own := r.Status.Copy()
	if own == nil || !r.Dir.Resync.Keep || !r.old.VersionsReliable() {
		return nil
	}
	ctx, cancel := src.RequestContext(ctx, surplusTimeout)
	defer cancel()
	local := host.HistoryOf(r.old.Store)
	remote, err := src.fetchHistory(ctx, local)
	relation := lineage.Compare(local, remote)
	if err != nil || relation.Kind != lineage.Diverged || !relation.Exact {
		return nil
	}
	theirs, err := src.ReadJournal(ctx, events.JournalStream(src.Peer.There(r.Dir.Name), src.Directory))
	if err != nil {
		return nil
	}
	return surplus.Find(ctx, own.Journal, theirs, relation.Common.Position, local.End.Position, relation.Ours.Bytes)
}

// checkJournalReplaceable returns an error if the directory's journal could be deleted now but not created again, as
// while a NATS server is down. Call it before any step after which the copy can be opened only with a new journal.
func checkJournalReplaceable(ctx context.Context, d *follow.Directory) error {
	return d.Service.Bus.CheckReplaceable(ctx, d.Name, d.ID)
}

// keepOutdated preserves the writes of an old copy that is replaced without an operator's request, because another node
// has continued the site's journal. That does not prove that the source has all of the old copy's writes. If staging
// lacks some, keepOutdated marks the affected images as conflict images, and returns the name under which the old copy
// is retained. Otherwise the name is empty.
func (r *Resync) keepOutdated(staging *store.Store) (name string, err error) {
	relation := lineage.Compare(host.HistoryOf(r.old.Store), host.HistoryOf(staging))
	if relation.Ours.ClaimsOnly() {
		return "", nil
	}
	return r.Dir.MarkDiverged(r.old.Store, relation.Common.Position, 0)
}

// trigger describes what started the resync, for lifecycle events.
func (r *Resync) trigger() string {
	if r.old.Automatic {
		return "by itself"
	}
	return fmt.Sprintf("request %d", r.Dir.Resync.Number)
}

// errReplaced closes a copy so that it is reopened at once. The next opening swaps in the staging copy, if that was
// marked as the replacement.
var errReplaced = errors.New("another copy replaces this one")

// connect finds a source for the resync, waits for its turn in the site's queue, and registers the staging copy there.
// Normally the source must be the primary, because any other site may have diverged just like this one. Another site is
// accepted if the old copy is merely outdated or lacks a restore point, or if [Resync.mayStandInForPrimary] allows it.
func (r *Resync) connect(ctx context.Context, staging *store.Store) (*Remote, error) {
	src, err := r.selector.Connect(ctx, nil, r.selector.fillBinding(r.old.Store))
	if err == nil {
		needsPrimary := !src.primary && !r.old.Outdated && !r.old.AcceptsAnySource()
		if needsPrimary && !r.mayStandInForPrimary(ctx, src) {
			src.Close()
			err = fault.New(fault.NotReady, "no site that can be reached is primary of %s", r.Dir.Name)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("the resync waits for a primary: %w", err)
	}
	if err = cmp.Or(r.dateDivergence(ctx, src), src.checkCovers(ctx, r.old)); err != nil {
		return src.closeOnError(err)
	}

	r.selector.departures.cancel(r.Dir.Name, src.SiteID)
	committed, _ := staging.Committed()
	if err := r.Slot.Await(ctx, src.Source, staging); err != nil {
		return src.closeOnError(err)
	}
	// findSurplus reads the source's journal. It must do so now, because the source trims that journal once the staging
	// copy is registered.
	r.surplus = r.findSurplus(ctx, src)
	if err := src.Register(ctx, committed, follow.Unsynced(staging)); err != nil {
		return src.closeOnError(err)
	}
	// A staging copy that has all objects was just registered like an ordinary copy, which could be promoted. The report
	// tells the source that it is still the new copy of a resync.
	if !follow.Unsynced(staging) {
		r.report(ctx, src, committed)
	}
	err = src.OpenJournal(ctx) // the staging copy borrows the source's journal
	return src.closeOnError(err)
}

// mayStandInForPrimary reports whether src, which is not primary, may be the source of the resync.
//
// If the old copy has failed or is incomplete, the history of src must end with a demotion. So a failed copy can be
// rebuilt even while no site is primary.
//
// If the old copy is intact, src must be in contact with a primary, and one of two things must hold. Either src has a
// later state of the old copy's history. Or src has discarded that history for a primary that is not a peer of this
// site; the last site in a chain then has no other source. A history that ends with a demotion is refused here, because
// the followers of a former primary may have the same history as the old copy, or none.
func (r *Resync) mayStandInForPrimary(ctx context.Context, src *Remote) bool {
	if !src.inContact && r.old.Intact {
		return false
	}
	var local lineage.History
	if r.old.Intact {
		local = host.HistoryOf(r.old.Store)
	}
	remote, err := src.fetchHistory(ctx, local)
	if err != nil || len(remote.Tags) == 0 {
		return false
	}
	demoted := remote.Tags[len(remote.Tags)-1].Reason == events.TagDemoted
	if !r.old.Intact {
		return demoted
	}
	if demoted {
		return false
	}

	primaryIsNotPeer := !slices.ContainsFunc(r.Dir.Peers(), func(p events.PeerAdded) bool { return p.Site == src.primarySite })
	kind := lineage.Compare(local, remote).Kind
	// rebound means that src has an unrelated directory of this name, and that the resync was requested for that one.
	rebound := kind == lineage.OtherDirectory && remote.ID == r.Dir.Resync.History
	discardedOurs := kind == lineage.Diverged || rebound
	return kind == lineage.Lagging || (discardedOurs && primaryIsNotPeer)
}

// CheckResumable returns [follow.ErrStartOver] if an interrupted resync cannot continue from src. The staging copy may
// have partly applied some messages, which it must receive again, and no journal at this site has them. The site that
// was primary at that time has them, but a site that was promoted since may not.
func (r *Resync) CheckResumable(ctx context.Context, staging *store.Store, src *Remote) error {
	remote, err := src.fetchHistory(ctx, host.HistoryOf(staging))
	if err != nil {
		return err
	}
	if !follow.CanResumeSync(staging.Tag(), remote.Tags) {
		return fmt.Errorf("the primary of %s has changed since the resync was interrupted: %w", r.Dir.Name, follow.ErrStartOver)
	}
	return nil
}

// keepOld ends a resync that would lose data, and drops the staging copy. For an automatic resync it returns the cause.
// Otherwise it records the request as done and returns errReplaced, so that the old copy is reopened.
func (r *Resync) keepOld(cause error) error {
	if err := store.DropStaging(r.Dir.Service.FS, r.Dir.Folder()); err != nil {
		return errors.Join(cause, err)
	}
	if r.old.Automatic { // the copy stays disconnected
		return cause
	}
	r.Dir.Log.Error("the resync was abandoned; fix the cause and request it again", "error", cause)
	if err := r.old.Store.SetResynced(r.Dir.Resync.Number); err != nil {
		return errors.Join(cause, err)
	}
	return errReplaced // reopen the same copy
}
