package journal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/attach"
	"tidemark/services/journal/internal/jobs"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// claimAttempts bounds the attempts to claim a tag while a former owner is still writing.
const claimAttempts = 10

// claimWithRetry claims a tag at the end of the journal, which fences every earlier writer, and waits until the claim
// is applied. If another writer is still appending, claimWithRetry replays the new entries and tries again,
// claimAttempts times in all. While the journal is full, it waits without limit, and calls serveFollowers so that
// followers can advance and the journal can be trimmed.
func (od *openDirectory) claimWithRetry(ctx context.Context, reason events.TagReason, serveFollowers func() error) error {
	for tries := 0; tries < claimAttempts; {
		err := od.claimTag(ctx, reason)
		switch {
		case err == nil:
			return od.Applier.Drain(ctx)
		case errors.Is(err, bus.ErrFull):
			od.state.setFull(err)
			if err := serveFollowers(); err != nil {
				return err
			}
			od.Applier.RequestTrim()
			wait.Sleep(ctx, writer.FullRetryInterval)
		case od.res.replicated() && (errors.Is(err, bus.ErrOvertaken) || errors.Is(err, bus.ErrRolledBack)):
			tries++
			if err := od.catchUpAfterRefusal(ctx, reason, err); err != nil {
				return err
			}
		case errors.Is(err, bus.ErrOvertaken):
			tries++
			if err := od.CatchUp(ctx); err != nil {
				return err
			}
		default:
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return fmt.Errorf("claim a tag: %w", bus.ErrOvertaken)
}

// checkClaim returns an error if this node must not claim a tag for the given reason. It refuses an inconsistent copy,
// and any promotion of an incomplete copy. It refuses an orderly (not forced) promotion if the copy is damaged, or if
// the former primary's demotion has not been replayed here. It refuses an ordinary opening if the latest tag is a
// demotion or belongs to another site, because another site may then be the primary.
func (od *openDirectory) checkClaim(reason events.TagReason) error {
	name, self := od.Dir.Name, od.res.deps.Node.Site
	promoting := isPromotion(reason)
	if !od.Store.Consistent() || (promoting && !od.Store.Complete()) {
		return errIncomplete()
	}

	tag := od.Store.Tag()
	demoted := tag != nil && tag.Reason == events.TagDemoted
	// A failed promotion may have logged its claim and nothing else. It may be repeated, although the latest tag is then
	// no longer the demotion.
	promotedHere := tag != nil && tag.Reason == events.TagPromoted && tag.Site == self.UUID
	claimedOnly := promotedHere && od.Applier.Marks().Logged.Same(tag.Mark)
	switch {
	case reason == events.TagForced:
		return nil
	case reason == events.TagPromoted && od.Store.CheckIntact() != nil:
		return fault.New(fault.Busy, "the copy of %s here is incomplete: %w; "+
			"promote another site's, or resync this one, or promote with --force and go on without what it lacks",
			name, od.Store.CheckIntact())
	case reason == events.TagPromoted && !demoted && !claimedOnly:
		return fault.New(fault.Busy, "the other site is still primary of %s, or its demotion has not arrived here: "+
			"demote it first, or promote with --force and lose what has not arrived", name)
	case reason != events.TagPromoted && demoted:
		return fault.New(fault.NotPrimary, "%s was demoted; promote it first", name)
	case reason != events.TagPromoted && tag != nil && tag.Site != self.UUID:
		return fault.New(fault.NotPrimary, "%s is owned by another site; promote it here first", name)
	}
	return nil
}

// retainForFormerPrimary makes the journal retain entries for the copy of the former primary site. That only saves the
// copy a resync, so a failure does not stop the promotion.
func (od *openDirectory) retainForFormerPrimary(ctx context.Context) {
	d := od.res
	err := d.followers.RetainForFormerPrimary(ctx, d.deps.Bus, d.dir.ID, d.dir.Name.Pool, od.Store.Tag(), od.Applier.Marks().Logged)
	if err != nil && ctx.Err() == nil {
		d.dir.Log.Warn("the journal does not wait for the former primary, which may need a resync when it is back", "error", err)
	}
}

// claimTag appends a claim of the next tag, on condition that the log still ends where the caller read it, and creates
// the writer. It first announces the commit position, which fails if policy has fenced this node. A fenced node is thus
// stopped whenever the fence came:
//
//   - Fenced before the announcement: the announcement fails.
//   - Fenced after the announcement, and a new owner has taken over: that owner has appended, so the condition fails.
//
// A fenced node therefore never takes a tag from the new owner.
func (od *openDirectory) claimTag(ctx context.Context, reason events.TagReason) error {
	if err := od.announceCommit(ctx, od.Applier.Marks().Committed); err != nil {
		return fmt.Errorf("claim a tag: %w", err)
	}
	self, err := site.Current(ctx, od.res.deps.Bus)
	if err != nil {
		return err
	}

	// A tag in a lost tail of the log was still handed out, and must not be reused.
	recorded, _ := od.Store.Markers().RecordedSafe()
	last := max(od.Applier.Marks().Logged.Position.Tag(), recorded.Position.Tag(), od.res.above)
	if reason == events.TagForced {
		if claim := od.Store.Tag(); claim != nil {
			last = max(last, overruledRank(claim.Note()))
		}
		last = withForcedLead(last)
	}
	tag, err := last.Next(self.Number)
	if err != nil {
		return err
	}
	if reason == events.TagOpened && od.lostSafeEntries() {
		reason = events.TagLost // the process died before it could journal the loss
	}

	// A former owner's front log may hold acknowledged writes that the journal lacks. CloseFront waits until the journal
	// has them. The journal then ends later than the caller has read, so the claim fails instead of skipping them.
	if err := od.Journal.CloseFront(ctx); err != nil {
		return err
	}
	od.front.Begin()
	_, err = od.logClaim(ctx, tag, reason, func(mark events.Mark) {
		od.writer = od.newWriter(mark)
		od.writing.Store(od.writer)
	})
	return err
}

// withForcedLead returns the tag above which a forced promotion claims its own. It skips tags, because the lost primary
// may have claimed some that never arrived here. It skips none in the upper half of the numbers, which is reserved for
// ordinary claims.
func withForcedLead(last events.Tag) events.Tag {
	if last < math.MaxUint32/2 {
		return last + attach.ForcedLead
	}
	return last
}

// lostSafeEntries reports whether the journal ends before the position that the store recorded as safe. The missing
// entries were given up, or the journal would not have opened.
func (od *openDirectory) lostSafeEntries() bool {
	recorded, _ := od.Store.Markers().RecordedSafe()
	return recorded.Position > od.Applier.Marks().Logged.Position
}

// logClaim appends a claim of tag to the journal, records the claim as the opening's latest, and returns the claim's
// mark. The caller must have read or written the journal up to its end. The callback logged runs after the append,
// before the applier receives the claim.
func (od *openDirectory) logClaim(
	ctx context.Context, tag events.Tag, reason events.TagReason, logged func(events.Mark),
) (events.Mark, error) {
	d := od.res
	claim := d.newClaim(tag, reason, od.Applier)
	claim.SetNote(od.noteFor(reason))
	if last := od.claim.Load(); last != nil {
		claim.PredecessorSite = last.Site
	} else if previous := od.Store.Tag(); previous != nil {
		claim.PredecessorSite = previous.Site
	}

	subject := events.TagSubject(d.deps.Node.Site.Name, d.dir.ID)
	err := appendClaim(ctx, od.Journal, od.Applier, subject, claim, func() {
		od.claim.Store(claim)
		logged(claim.Mark)
	})
	return claim.Mark, err
}

// newClaim returns this node's claim of a tag after the end of the applier's log.
func (d *dirResources) newClaim(tag events.Tag, reason events.TagReason, t *applier.Applier) *events.TagClaimed {
	node := d.deps.Node
	return &events.TagClaimed{
		Tag: tag, Reason: reason, Site: node.Site.UUID, Node: node.Name, Incarnation: node.Incarnation, Predecessor: t.Marks().Logged,
	}
}

// appendClaim sets a claim's mark, appends the claim, calls logged, and hands the claim to the applier.
func appendClaim(ctx context.Context, log *bus.Log, t *applier.Applier, subject string, claim *events.TagClaimed, logged func()) error {
	msg, mark := claim.Encode(events.InstantOf(time.Now()))
	claim.Mark = mark
	seq, err := log.Append(ctx, subject, msg, t.LastSequence())
	if err != nil {
		return fmt.Errorf("claim tag %d: %w", claim.Tag, err)
	}
	logged()
	t.Logged(claim, seq, len(msg))
	return nil
}

// claimNextTag appends the claim of a tag that the running writer has chosen. It fails if the site was renumbered
// meanwhile, because another site may have the former number, and could claim the same tag.
func (od *openDirectory) claimNextTag(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error) {
	self, err := site.Current(ctx, od.res.deps.Bus)
	if err != nil {
		return events.Mark{}, err
	}
	if self.Number != tag.Site() {
		return events.Mark{}, fmt.Errorf("claim tag %d: the site has number %d now", tag, self.Number)
	}
	return od.logClaim(ctx, tag, reason, func(events.Mark) {})
}

func (od *openDirectory) newWriter(claim events.Mark) *writer.Writer {
	cfg := od.res.writerConfig(od.Copy, events.EntriesSubject(od.res.deps.Node.Site.Name, od.Dir.ID))
	cfg.Claim = od.claimNextTag
	cfg.Front = od.front.Log
	cfg.FrontEnabled = od.front.usable
	cfg.OnFull = func(why error) {
		od.state.setFull(why)
		if why != nil {
			od.Applier.RequestTrim()
		}
	}
	w := writer.New(cfg, claim)
	w.SetMastersOutage(od.res.copies.outage())
	return w
}

// writerConfig returns the part of a writer's configuration that the main and the local journal have in common.
func (d *dirResources) writerConfig(c *host.Copy, subject string) writer.Config {
	t := d.deps.Timeouts
	return writer.Config{
		Store:      c.Store,
		Log:        c.Journal,
		Applier:    c.Applier,
		Subject:    subject,
		Settings:   d.deps.Settings,
		Logger:     c.Dir.Log,
		Timeouts:   writer.Timeouts{Full: t.Full, Append: t.Append, Quorum: t.Quorum, Election: t.Election},
		Replicated: d.replicated(),
		Disks:      c.Dir.Service.Space,
		Load:       d.shared.Load,
		Latch:      &d.replacement.latch,
		Expendable: c.Dir.IsPlanClone(),
	}
}

func errIncomplete() error {
	return absentError{fault.New(fault.NotReady, "there is nothing complete to promote: its first sync has not ended")}
}

// staleRetryInterval is the pause before a replicated log is read again after a reply that may have been stale.
const staleRetryInterval = 100 * time.Millisecond

// catchUp is [host.Copy.CatchUp], but retries for a while before it concludes that a replicated log has lost its tail.
// A server that lags or is partitioned replies with stale data.
func (od *openDirectory) catchUp(ctx context.Context) error {
	if err := od.front.settle(); err != nil {
		return err
	}
	began := time.Now()
	for {
		err := od.CatchUp(ctx)
		stale := errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrNotFound)
		if !stale || !od.res.replicated() || time.Since(began) >= od.res.deps.Timeouts.StaleLeader {
			return err
		}
		if !wait.Sleep(ctx, staleRetryInterval) {
			return ctx.Err()
		}
	}
}

// catchUpAfterRefusal prepares another attempt after a replicated journal has refused a claim with the error refused.
// The refusal suggests that the journal has entries that this node has not read, and no claim can succeed before they
// are read. The function therefore reads until new entries appear, and then checks that the directory may still be
// claimed. If no entries appear within Timeouts.StaleLeader, it returns the error refused.
func (od *openDirectory) catchUpAfterRefusal(ctx context.Context, reason events.TagReason, refused error) error {
	known := od.Applier.LastSequence()
	began := time.Now()
	for {
		if err := od.catchUp(ctx); err != nil {
			return err
		}
		switch {
		case od.Applier.LastSequence() > known:
			return od.checkClaim(reason)
		case time.Since(began) >= od.timeouts().StaleLeader:
			return refused
		case !wait.Sleep(ctx, staleRetryInterval):
			return ctx.Err()
		}
	}
}

// runOffline runs the applier while the function work runs, without serving requests, and then closes the directory.
// The function work is deliberately not given the context that ends when the applier fails. It must fail with the
// applier's own error, whose code matters to callers, and not with a cancellation.
func (od *openDirectory) runOffline(ctx context.Context, work func() error) error {
	err := od.Applier.RunWhile(ctx, func(context.Context) error { return work() })
	return errors.Join(err, od.close())
}

// demote opens the directory without serving requests, claims a tag that leaves the directory without a primary, and
// closes it. It returns the mark up to which the copy is then applied. A directory that is already demoted gets no new
// tag.
//
// If the copy is corrupt, demote claims no tag and succeeds with a zero mark, so that the copy can be resynced from
// another site. That site can then only be promoted by force, because no journal ends with a demotion.
func (d *directory) demote(ctx context.Context) (events.Mark, error) {
	od, err := d.open(ctx, events.TagDemoted)
	if fault.CodeOf(err) == fault.Corrupt {
		d.dir.Log.Warn("demoted without a record in the journal, because the copy here cannot be read", "error", err)
		d.dir.Emit(events.Failed, err.Error())
		// The replayer resyncs a damaged copy only for a request whose number is higher than the one recorded here. With
		// 0, every request counts. That is right because a primary accepts no resync request, so none precedes the damage.
		if _, err := store.RecordDamage(d.deps.FS, d.dir.Folder(), 0); err != nil {
			d.dir.Log.Warn("a resync that is requested now may have to be requested again", "error", err)
		}
		return events.Mark{}, nil
	}
	if err != nil {
		return events.Mark{}, err
	}

	var mark events.Mark
	err = od.runOffline(ctx, func() error {
		defer func() { mark = od.Applier.Marks().Applied }()
		if err := od.catchUp(ctx); err != nil {
			return err
		}
		if tag := od.Store.Tag(); tag != nil && tag.Reason == events.TagDemoted {
			return nil
		}
		od.loadReplacement(events.TagDemoted)
		if err := od.finishOperations(ctx); err != nil {
			return err
		}
		if err := od.claimTag(ctx, events.TagDemoted); err != nil {
			return err
		}
		err := od.Applier.Drain(ctx)
		jobs.PublishEvents(od.Copy) // no other site publishes events for this site's entries
		od.SendHead(od.amendHead)   // followers are waiting for the demotion
		return err
	})
	return mark, err
}

// countImages returns the number of images at the end of the log, including conflict images retained by a resync.
func (d *directory) countImages(ctx context.Context) (images int, err error) {
	// Nothing is demoted here. The reason only tells open that this is no promotion.
	od, err := d.open(ctx, events.TagDemoted)
	if err != nil {
		return 0, err
	}
	err = od.runOffline(ctx, func() error {
		if err := od.CatchUp(ctx); err != nil {
			return err
		}
		kept := host.OpenConflicts(d.deps.FS, d.dir.Folder(), d.dir.Log)
		images = len(od.Store.Images()) + len(kept.Names())
		return kept.Close()
	})
	return images, err
}

// finishOperations finishes, before a demotion, the operations that an earlier opening left unfinished, so that the
// next primary inherits none of them. It claims a new tag to log them. It also claims that tag if durable entries of
// the journal were lost, because the claim records the loss.
func (od *openDirectory) finishOperations(ctx context.Context) error {
	if len(od.Store.Unfinished()) == 0 && !od.lostSafeEntries() {
		return nil
	}
	if err := od.claimTag(ctx, events.TagOpened); err != nil {
		return err
	}
	if err := od.Applier.Drain(ctx); err != nil {
		return err
	}

	// Run the writer only for as long as the operations need it.
	group, inner := errgroup.WithContext(ctx)
	writing, stop := context.WithCancel(inner)
	group.Go(func() error { return od.writer.Run(writing) })
	group.Go(func() error {
		defer stop()
		runner := ops.NewRunner(inner, od.Copy, od.writer, ops.Hooks{Allow: od.checks.Allow, Announce: true})
		return runner.Recover(inner)
	})
	return group.Wait()
}

// recallLeases makes clients deliver their cached writes, and cache no more until release is called. A client that is
// away keeps its lease, and delivers to the next primary. A failure only causes a warning.
func (d *directory) recallLeases(ctx context.Context) (release func()) {
	clients := d.admitting.Load()
	if clients == nil {
		return func() {}
	}
	release, err := clients.RecallConnected(ctx)
	if err != nil {
		d.dir.Log.Warn("the directory is released although clients may still have cached writes", "error", err)
		return func() {}
	}
	return release
}
