package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/ages"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

func (s *shipper) history() lineage.History {
	id, tags, end := s.opened.Store.History()
	return lineage.History{ID: id, Tags: tags, End: end}
}

// ownsBase reports whether a base, the whole backup with which a continuous backup starts, belongs to the schedule p. A
// schedule continues, verifies and removes only its own bases. They include the bases that this site made under the
// same schedule name while it was a replica.
func (r *Runner) ownsBase(o *opening, p Plan, base repo.Backup) bool {
	series := base.Continuous.Series
	return series == r.seriesOf(o, p) || series == r.seriesOf(o, Plan{Name: p.Name, BackupOnly: true})
}

func (s *shipper) owns(base repo.Backup) bool { return s.ownsBase(s.opened, s.plan, base) }

// source returns the value that a new base records in [repo.Continuous].Source to say where its data were read. The
// value differs between copies, and changes when this copy is resynced or corrected by a repair.
func (s *shipper) source() string {
	st := s.opened.Store
	return fmt.Sprintf("%s/%s/%d/%d", s.cfg.Writer, s.cfg.Node, st.Resynced(), int64(st.Integrity().Corrected()))
}

// repairedSince reports whether a base or its segments may have bytes that a repair has since replaced.
func (s *shipper) repairedSince(base repo.Backup) bool {
	return s.opened.Store.Integrity().Corrected() > base.Started && base.Continuous.Source != s.source()
}

// listBases returns the directory's complete bases (the whole backups that continuous backups start from), oldest
// first. It omits the bases that show a state which is not in this copy's history. sequence is higher than the sequence
// number of every backup of the directory.
func (s *shipper) listBases(ctx context.Context, to destination) (bases []repo.Backup, sequence uint64, _ error) {
	if err := to.listing.Acquire(ctx, 1); err != nil {
		return nil, 0, err
	}
	defer to.listing.Release(1)
	began := time.Now()
	all, err := to.repo.List(ctx, s.cfg.Directory.String())
	if err != nil {
		return nil, 0, err
	}
	history := s.history()
	for _, l := range all {
		sequence = max(sequence, l.Sequence+1)
		if l.State == repo.Complete && l.IsBase() && passesThrough(history, l.Backup) {
			bases = append(bases, l.Backup)
		}
	}
	slices.SortFunc(bases, func(a, b repo.Backup) int {
		return cmp.Or(cmp.Compare(a.Position, b.Position), cmp.Compare(a.Sequence, b.Sequence))
	})
	to.present.add(began, bases...)
	return bases, sequence, to.repo.ReadFindings(ctx)
}

// resume tries to continue a continuous backup from what the repository has, so that no new base (whole backup) is
// needed. It finds the newest restorable moment that is in this copy's history, and learns from the journal which
// blocks have changed since. On success it sets s.branch to that moment and those changes. If the backup cannot be
// continued, resume returns nil and sets no branch, and the shipper then makes a new base.
func (s *shipper) resume(ctx context.Context, to destination) error {
	s.previous = repo.Backup{}
	s.update((*progress).forgetMoment)

	// Find the newest base of this plan.
	bases, sequence, err := s.listBases(ctx, to)
	if err != nil || len(bases) == 0 {
		return err
	}
	s.previous = bases[len(bases)-1]
	slices.Reverse(bases)
	base, ok := lists.Find(bases, s.owns)
	if !ok || to.lost()(base.ID) {
		return nil
	}

	// Find the newest moment of that base which this copy's history has.
	tree, err := to.repo.ListTree(ctx, base)
	if err != nil {
		return err
	}
	history := s.history()
	ends, err := tree.Ends(ctx, func(at events.Position, _ events.Instant) bool { return reaches(history, at) })
	ends = slices.DeleteFunc(ends, func(t repo.Tip) bool { return !passesThrough(history, t.Backup) })
	if err != nil || len(ends) == 0 {
		return err
	}
	tip := ends[len(ends)-1]
	made, _ := s.opened.Ages.Date(tip.Position, tip.Time)
	age := max(0, time.Since(made.Time()))
	current := time.Now().Add(-age) // on the monotonic clock, so the moment ages even if the wall clock is set back
	b := &branch{tip: tip, to: to, sequence: sequence, current: current}
	s.previous = base
	s.reached(b, tip.Position)

	obstacle := tree.Gap()
	if obstacle == nil {
		b.tracker, obstacle = s.trackSince(ctx, tip.Backup)
	}
	if obstacle != nil {
		s.cfg.Log.Info("a continuous backup starts from a new base", "schedule", s.plan.Name, "reason", obstacle)
		return nil
	}
	s.follow(b)
	return nil
}

// trackSince returns a tracker that knows which blocks have changed since a backed-up moment, and that goes on
// recording changes. It learns the past changes from the journal. It fails if the journal cannot be read from that
// moment on, or has an operation whose effect the tracker cannot reconstruct.
func (s *shipper) trackSince(ctx context.Context, moment repo.Backup) (*store.Tracker, error) {
	st := s.opened.Store
	var known []events.ImageID
	for _, info := range st.Images() {
		if holds(moment, repo.Image{UUID: st.Identity().ImageUUID(info.ID)}) {
			known = append(known, info.ID)
		}
	}

	// The tracker starts before the journal is read, so that it sees the changes that the reading misses.
	tracker := st.Track(known...)
	mark := events.Mark{Position: moment.Position, Chain: moment.Continuous.Chain}
	err := s.opened.Journal.ReadAfter(ctx, mark, st.Applied().Position, func(m events.JournalMessage) error {
		if !tracker.Recall(m, moment.Position) {
			return fmt.Errorf("an operation up to position %v was not shipped", m.Ends().Position)
		}
		return nil
	})
	if err != nil {
		tracker.Stop()
	}
	return tracker, err
}

// startBase starts to make a new base, the whole backup to which later changes are appended, in the background. The
// result arrives on s.basing. startBase does nothing while a base is under way, or during the delay after a failed
// base.
func (s *shipper) startBase(ctx context.Context, now time.Time) {
	if s.basing != nil || now.Before(s.nextBase) {
		return
	}

	// The new base normally reuses the chunks of the previous one. It does not if they may have wrong bytes: after a
	// repair, or if they were read from another copy. But without a branch, no changes can be uploaded until the base is
	// done. Another copy's chunks are then reused all the same, and the new base records that copy as its Source.
	to, previous := s.to, s.previous
	if s.repairedSince(previous) || (s.branch != nil && previous.Continuous.Source != s.source()) {
		previous = repo.Backup{}
	}
	s.update(func(p *progress) { p.makesBase = true })
	s.basing = inBackground(func() (*branch, error) {
		if err := to.scheduled.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer to.scheduled.Release(1)
		b := &branch{tracker: s.opened.Store.Track(), to: to, current: time.Now(), lag: s.opened.lag()}
		base, err := s.storeBase(ctx, b, previous)
		if err != nil {
			b.tracker.Stop()
			return nil, to.explain(err)
		}
		b.tip = to.repo.TipOf(base)
		b.sequence = base.Sequence
		return b, nil
	})
}

// storeBase makes a base: a whole backup of the images as they are now. It takes their state as a cut, which is a
// consistent view from b's change tracker that needs no snapshot. previous is an earlier base whose chunks are reused
// for unchanged data, or zero to read everything.
func (s *shipper) storeBase(ctx context.Context, b *branch, previous repo.Backup) (repo.Backup, error) {
	source := cmp.Or(previous.Continuous.Source, s.source())
	spool := s.newSpool()
	defer spool.close()
	cut, err := s.cut(b, spool)
	if err != nil {
		return repo.Backup{}, err
	}
	defer cut.Close(true) // true drops the cut's changes from the tracker; after a failure, the caller stops that anyway

	head := s.headOf(cut)
	head.ID = repo.NewID(head.Directory, b.current)
	head.Started = events.InstantOf(b.current)
	head.Continuous = repo.Continuous{Series: s.seriesOf(s.opened, s.plan), Base: head.ID, Source: source, Chain: cut.Mark.Chain}
	var contents []repo.Content
	for i, image := range cut.Images {
		uuid := head.Images[i].UUID
		head.Images[i].Snapshot = head.ID + "/" + uuid
		contents = append(contents, cutContent{
			image: image, repairs: s.opened.Repairs, previous: previous.ID + "/" + uuid, since: previous.Position,
		})
	}

	meter, release := s.meter(ctx, b.to)
	defer release()
	opened, err := b.to.openSame(ctx, b.to.repo)
	if err != nil {
		return head, err
	}
	head, err = opened.Create(ctx, head, contents, meter)
	if fault.CodeOf(err) == fault.NoSpace {
		err = errors.Join(err, b.to.giveBack(ctx, opened, head))
	} else if err == nil {
		b.to.present.add(time.Now(), head)
	}
	return head, err
}

// finishBase handles the result of [shipper.startBase]. It reports whether the shipper has switched to the new base, so
// that later changes are appended to that base. After a failure, it sets the time of the next attempt.
func (s *shipper) finishBase(ctx context.Context, made outcome[*branch]) bool {
	b := made.value
	s.basing = nil
	s.update(func(p *progress) { p.makesBase = false })
	// A base for a repository that has been replaced is no failure of the present one, which the next round reads.
	if errors.Is(made.err, errRestoring) || errors.Is(made.err, repo.ErrReplaced) {
		return false
	}
	// ErrCutSpoiled means that an image was shrunk, replaced or removed while the base was read. The next attempt
	// normally succeeds, so that error is reported only if the previous attempt has failed too.
	if s.baseFailures > 0 || !errors.Is(made.err, store.ErrCutSpoiled) {
		s.report(ctx, &s.progress.basing, made.err)
	}
	switch {
	case made.err != nil:
		s.baseFailures++
		s.nextBase = time.Now().Add(s.baseWait.Next())
		return false
	case b.to != s.to: // the repository's file has changed meanwhile
		b.tracker.Stop()
		return false
	case s.branch == nil: // no changes were uploaded meanwhile, so this base is the newest moment for the status
		s.reached(b, b.tip.Position)
	default:
		// Changes were still appended to the old base while the new one was made, so the old base may have the latest
		// moment. inDoubt then forces an upload, which gives the new base the latest moment.
		b.inDoubt = s.branch.inDoubt || s.branch.tip.Position > b.tip.Position
	}
	s.follow(b)
	s.baseWait.Reset()
	s.previous = b.tip.Base
	s.baseFailures = 0
	// Make an audit due at once, so that expired bases are removed.
	s.audited = time.Time{}
	return true
}

// audit is what a listing has shown of a branch.
type audit struct {
	of   *branch
	loss error // why its tip cannot be restored
}

// startAudit starts an audit of a continuous backup in the background. The audit checks that the repository can still
// restore the newest shipped moment (the tip), and if so removes the schedule's expired bases. The result arrives on
// s.auditing.
func (s *shipper) startAudit(ctx context.Context, now time.Time) {
	to := s.to
	found := audit{of: s.branch}
	tip := repo.Tip{}
	// If the previous audit has failed, it may have removed backups without deleting their chunks.
	unpruned := s.progress.removing != nil
	if s.branch != nil {
		tip = s.branch.tip
	}
	s.audited = now
	s.auditing = inBackground(func() (audit, error) {
		bases, _, err := s.listBases(ctx, to)
		if err != nil {
			return found, to.explain(err)
		}
		if found.of != nil {
			found.loss, err = checkTip(ctx, to, bases, tip)
			if err != nil || found.loss != nil {
				return found, to.explain(err)
			}
		}

		own := slices.DeleteFunc(bases, func(b repo.Backup) bool { return !s.owns(b) })
		err = s.tidy(ctx, to, own, unpruned)
		return found, to.explain(err)
	})
}

// finishAudit records the outcome of an audit, the periodic check and clean-up of a continuous backup, and schedules a
// retry if the audit has failed. If the newest shipped moment cannot be restored, the shipper stops appending to that
// moment, and so will make a new base.
func (s *shipper) finishAudit(ctx context.Context, found outcome[audit]) {
	s.auditing = nil
	s.report(ctx, &s.progress.removing, found.err)
	if found.err != nil {
		s.auditRetry = time.Now().Add(s.auditWait.Next())
	} else {
		s.auditRetry = time.Time{}
		s.auditWait.Reset()
	}
	if a := found.value; a.loss != nil && a.of == s.branch {
		s.abandon(ctx, a.loss)
	}
}

// checkTip checks whether the repository can restore tip, the newest moment of a continuous backup. bases are the whole
// backups that the repository lists, and the tip needs one of them. loss says why the tip cannot be restored, and is
// nil if it can. The second error means that the check itself has failed.
func checkTip(ctx context.Context, to destination, bases []repo.Backup, tip repo.Tip) (loss, _ error) {
	if !slices.ContainsFunc(bases, func(b repo.Backup) bool { return b.ID == tip.Base.ID }) {
		return baseLost(tip.Base.ID), nil
	}
	tree, err := to.repo.ListTree(ctx, tip.Base)
	if err != nil {
		return nil, err
	}
	if tip.IsBase() || slices.ContainsFunc(tree.Moments(), func(m repo.Moment) bool { return m.ID == tip.ID }) {
		return nil, nil
	}
	return cmp.Or(tree.Gap(), fmt.Errorf("the segment of moment %s is missing", tip.ID)), nil
}

// tidy cleans up after a continuous backup. bases are the schedule's whole backups, oldest first. tidy removes the
// unfinished backups that failed attempts have left before the newest base, and the bases that have expired. Then it
// prunes, which deletes the chunks that no backup needs. It skips the prune if it has removed nothing, unless unpruned
// says that an earlier removal may have left chunks.
func (s *shipper) tidy(ctx context.Context, to destination, bases []repo.Backup, unpruned bool) error {
	if len(bases) == 0 {
		return nil
	}
	removed, err := to.repo.DiscardEarlier(ctx, bases[len(bases)-1])
	if err != nil {
		return err
	}
	if err := to.repo.Reconsider(ctx); err != nil {
		return err
	}

	for _, base := range superseded(bases, s.isOld, to.lost(), s.opened.inventory().quarantined) {
		// An older copy of the repository would lack the bases that supersede this one.
		if err := to.repo.CheckStillHas(ctx, bases[len(bases)-1].ID); err != nil {
			return err
		}
		gone, err := s.removeIfExpired(ctx, to, base)
		if err != nil {
			return err
		}
		removed = removed || gone
	}
	if !removed && !unpruned {
		return nil
	}
	return to.pruneOnce(ctx, to.repo)
}

// isOld reports whether a backed-up moment is older than the time for which the schedule keeps moments, plus one
// interval. So that a wrong clock expires nothing early, the age is at most the time for which the copy has run since
// the moment's position.
func (s *shipper) isOld(at events.Position, stamp events.Instant) bool {
	age := ages.Of(stamp, events.InstantOf(time.Now()), s.opened.Ages.Since(at))
	return age > s.plan.keep()+s.plan.interval()
}

// removeIfExpired removes a base (a whole backup) with the segments of changes that were appended to it, and reports
// whether it did. It spares a base that is being restored, or that has a moment within the retention. It also spares a
// base with a moment that this copy's history lacks: such a moment is another primary's, or has the only copy of writes
// that a fail-over has lost.
func (s *shipper) removeIfExpired(ctx context.Context, to destination, base repo.Backup) (bool, error) {
	tree, err := to.repo.ListTree(ctx, base)
	if err != nil {
		return false, err
	}
	ends, err := tree.Ends(ctx, func(events.Position, events.Instant) bool { return true })
	history := s.history()
	needed := func(t repo.Tip) bool { return !s.isOld(t.Position, t.Time) || !passesThrough(history, t.Backup) }
	if err != nil || slices.ContainsFunc(ends, needed) || to.pinned(base.ID) {
		return false, err
	}
	if err := to.repo.Remove(ctx, base.ID); err != nil && !repo.IsNoBackup(err) {
		return false, err
	}
	s.cfg.Emit(s.plan.repo(), events.BackupExpired, fmt.Sprintf("%s of schedule %s, with its segments", base.ID, s.plan.Name))
	return true, nil
}
