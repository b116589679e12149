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

// claimWithRetry claims a tag after the log's end, which fences every earlier writer. If another writer is still
// appending, it catches up and tries again. While the log is full it waits, and calls serveFollowers so that followers
// can free space.
func (l *openDirectory) claimWithRetry(ctx context.Context, reason events.TagReason, serveFollowers func() error) error {
	for tries := 0; tries < claimAttempts; {
		err := l.claimTag(ctx, reason)
		switch {
		case err == nil:
			return l.Tail.Drain(ctx)
		case errors.Is(err, bus.ErrFull):
			l.state.setFull(err)
			if err := serveFollowers(); err != nil {
				return err
			}
			l.Tail.Press()
			wait.Sleep(ctx, writer.FullRetryInterval)
		case l.res.replicated() && (errors.Is(err, bus.ErrOvertaken) || errors.Is(err, bus.ErrRolledBack)):
			tries++
			if err := l.catchUpAfterRefusal(ctx, reason, err); err != nil {
				return err
			}
		case errors.Is(err, bus.ErrOvertaken):
			tries++
			if err := l.CatchUp(ctx); err != nil {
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

// checkClaim refuses an orderly promotion until the former primary's demotion has been replayed here. It also refuses
// an ordinary opening of a directory that this site does not own, because another site may own it.
func (l *openDirectory) checkClaim(reason events.TagReason) error {
	name, self := l.Dir.Name, l.res.deps.Node.Site
	promoting := reason == events.TagPromoted || reason == events.TagForced
	if !l.Replica.Consistent() || promoting && !l.Replica.Complete() {
		return errIncomplete()
	}
	tag := l.Replica.Tag()
	demoted := tag != nil && tag.Reason == events.TagDemoted
	// A failed promotion may have logged its claim and nothing else.
	claimedOnly := tag != nil && tag.Reason == events.TagPromoted && tag.Site == self.UUID && l.Tail.Marks().Logged.Same(tag.Mark)
	switch {
	case reason == events.TagForced:
		return nil
	case reason == events.TagPromoted && l.Replica.Whole() != nil:
		return fault.New(fault.Busy, "the copy of %s here is not whole: %w; promote another site's, or resync this one, or promote with --force and go on without what it lacks",
			name, l.Replica.Whole())
	case reason == events.TagPromoted && !demoted && !claimedOnly:
		return fault.New(fault.Busy,
			"the other site is still primary of %s, or its demotion has not arrived here: demote it first, or promote with --force and lose what has not arrived",
			name)
	case reason != events.TagPromoted && demoted:
		return fault.New(fault.NotPrimary, "%s was demoted; promote it first", name)
	case reason != events.TagPromoted && tag != nil && tag.Site != self.UUID:
		return fault.New(fault.NotPrimary, "%s is owned by another site; promote it here first", name)
	}
	return nil
}

// awaitFormerPrimary makes the journal retain entries for the copy of the former primary site. That only saves the copy
// a resync, so a failure does not stop the promotion.
func (l *openDirectory) awaitFormerPrimary(ctx context.Context) {
	d := l.res
	err := d.clients.AwaitReturn(ctx, d.deps.Bus, d.dir.ID, d.dir.Name.Pool, l.Replica.Tag(), l.Tail.Marks().Logged, host.Applied(l.Replica))
	if err != nil && ctx.Err() == nil {
		d.dir.Log.Warn("the journal does not wait for the former primary, which may need a resync when it is back", "error", err)
	}
}

// claimTag appends a claim of the next tag, on condition that the log still ends where the caller read it. It checks
// for a fence after that read, which covers both orders:
//
//   - Fenced before the check: the check fails.
//   - Fenced after it, and replaced: the successor has appended, so the condition fails.
//
// A fenced node therefore never takes a tag from its successor.
func (l *openDirectory) claimTag(ctx context.Context, reason events.TagReason) error {
	if err := l.announceCommit(ctx, l.Tail.Marks().Committed); err != nil {
		return fmt.Errorf("claim a tag: %w", err)
	}
	self, err := site.Current(ctx, l.res.deps.Bus)
	if err != nil {
		return err
	}
	// A tag in a lost tail of the log was still handed out, and must not be reused.
	noted, _ := l.Replica.Notes().NotedSafe()
	last := max(l.Tail.Marks().Logged.Position.Tag(), noted.Position.Tag(), l.res.above)
	if reason == events.TagForced && last < math.MaxUint32/2 { // the upper half is reserved for ordinary claims
		last += attach.ForcedLead
	}
	tag, err := last.Next(self.Number)
	if err != nil {
		return err
	}
	if reason == events.TagOpened && l.lostSafeEntries() {
		reason = events.TagLost // the process died before it could log the loss
	}
	if err := l.Journal.CloseFront(ctx); err != nil { // writes that a former owner acknowledged make the claim fail
		return err
	}
	l.front.Begin()
	_, err = l.logClaim(ctx, tag, reason, func(mark events.Mark) { l.writer = l.newWriter(mark) })
	return err
}

// lostSafeEntries reports whether the journal ends before the position that the store recorded as safe. The missing
// entries were given up, or the journal would not have opened.
func (l *openDirectory) lostSafeEntries() bool {
	noted, _ := l.Replica.Notes().NotedSafe()
	return noted.Position > l.Tail.Marks().Logged.Position
}

// logClaim logs a claim after the log's end, which the caller has read or written. It calls logged before the applier
// receives the claim.
func (l *openDirectory) logClaim(ctx context.Context, tag events.Tag, reason events.TagReason, logged func(events.Mark)) (events.Mark, error) {
	d := l.res
	claim := d.newClaim(tag, reason, l.Tail)
	if last := l.claim.Load(); last != nil {
		claim.PredecessorSite = last.Site
	} else if previous := l.Replica.Tag(); previous != nil {
		claim.PredecessorSite = previous.Site
	}
	err := appendClaim(ctx, l.Journal, l.Tail, events.TagSubject(d.deps.Node.Site.Name, d.dir.ID), claim, func() {
		l.claim.Store(claim)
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

// nextTag logs the claim of a tag that the writer has chosen. It fails if the site was renumbered meanwhile, because
// another site may have the former number.
func (l *openDirectory) nextTag(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error) {
	self, err := site.Current(ctx, l.res.deps.Bus)
	if err != nil {
		return events.Mark{}, err
	}
	if self.Number != tag.Site() {
		return events.Mark{}, fmt.Errorf("claim tag %d: the site has number %d now", tag, self.Number)
	}
	return l.logClaim(ctx, tag, reason, func(events.Mark) {})
}

func (l *openDirectory) newWriter(claim events.Mark) *writer.Writer {
	cfg := l.res.writerConfig(l.Copy, events.EntriesSubject(l.res.deps.Node.Site.Name, l.Dir.ID))
	cfg.Claim, cfg.Front, cfg.FrontEnabled = l.nextTag, l.front.Log, l.front.applies
	cfg.OnFull = func(why error) {
		l.state.setFull(why)
		if why != nil {
			l.Tail.Press()
		}
	}
	w := writer.NewWriter(cfg, claim)
	w.SetMastersOutage(l.res.copies.outage())
	return w
}

// WriterConfig returns the part of a writer's configuration that the main and the local journal have in common.
func (e *environment) writerConfig(c *host.Copy, subject string) writer.WriterConfig {
	t := e.deps.Timeouts
	return writer.WriterConfig{
		Store: c.Replica, Log: c.Journal, Applier: c.Tail, Subject: subject, Settings: e.deps.Settings, Logger: c.Dir.Log,
		Timeouts: writer.WriterTimeouts{Full: t.Full, Append: t.Append, Quorum: t.Quorum, Election: t.Election}, Replicated: e.replicated(),
	}
}

func errIncomplete() error {
	return absentError{fault.New(fault.NotReady, "there is nothing complete to promote: its first sync has not ended")}
}

// staleRetryInterval is the pause before a replicated log is read again after a reply that may have been stale.
const staleRetryInterval = 100 * time.Millisecond

// catchUp is [host.Copy.CatchUp], but retries for a while before it concludes that a replicated log has lost its tail.
// A server that lags or is partitioned replies with stale data.
func (l *openDirectory) catchUp(ctx context.Context) error {
	if err := l.front.settle(); err != nil {
		return err
	}
	s := l.res
	for began := time.Now(); ; {
		err := l.CatchUp(ctx)
		stale := errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrNotFound)
		if !stale || !s.replicated() || time.Since(began) >= s.deps.Timeouts.StaleLeader {
			return err
		}
		if !wait.Sleep(ctx, staleRetryInterval) {
			return ctx.Err()
		}
	}
}

// catchUpAfterRefusal follows a claim that a replicated log has refused. It reads until the log shows the entries after
// the known end, since no claim can succeed before that. Those entries may forbid another claim.
func (l *openDirectory) catchUpAfterRefusal(ctx context.Context, reason events.TagReason, refused error) error {
	known := l.Tail.LastSequence()
	for began := time.Now(); ; {
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		switch {
		case l.Tail.LastSequence() > known:
			return l.checkClaim(reason)
		case time.Since(began) >= l.timeouts().StaleLeader:
			return refused
		case !wait.Sleep(ctx, staleRetryInterval):
			return ctx.Err()
		}
	}
}

// runOffline runs the applier while work runs, without serving requests, and then closes the directory. work does not
// get the context that ends with the applier: it must fail with the applier's error, whose code matters, and not with a
// cancellation.
func (l *openDirectory) runOffline(ctx context.Context, work func() error) error {
	err := l.Tail.While(ctx, func(context.Context) error { return work() })
	return errors.Join(err, l.close())
}

// demote opens the directory without serving requests, claims a tag that leaves it without a primary, and closes it. A
// directory that is already demoted stays so.
//
// If the copy is unreadable, the directory is released without that tag, so that it can be resynced from another site.
// That site can only be promoted by force, because no journal ends with a demotion.
func (d *directory) demote(ctx context.Context) (events.Mark, error) {
	l, err := d.open(ctx, events.TagDemoted)
	if fault.CodeOf(err) == fault.Corrupt {
		d.dir.Log.Warn("demoted without a word of it in the journal, because the copy here cannot be read", "error", err)
		d.dir.Note(events.Failed, err.Error())
		// A primary accepts no resync request, so any request that the replayer finds was made because of this damage.
		if _, err := store.NoteDamage(d.deps.FS, d.dir.Folder(), 0); err != nil {
			d.dir.Log.Warn("a resync that is asked for at once may have to be asked for again", "error", err)
		}
		return events.Mark{}, nil
	}
	if err != nil {
		return events.Mark{}, err
	}
	var mark events.Mark
	err = l.runOffline(ctx, func() error {
		defer func() { mark = l.Tail.Marks().Applied }()
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		if tag := l.Replica.Tag(); tag != nil && tag.Reason == events.TagDemoted {
			return nil
		}
		if err := l.finishOperations(ctx); err != nil {
			return err
		}
		if err := l.claimTag(ctx, events.TagDemoted); err != nil {
			return err
		}
		err := l.Tail.Drain(ctx)
		jobs.PublishEvents(l.Copy) // no other site publishes events for this site's entries
		l.SendHead(l.amendHead)    // followers are waiting for the demotion
		return err
	})
	return mark, err
}

// countImages returns the number of images at the end of the log, including the conflict images that a resync has
// retained here.
func (d *directory) countImages(ctx context.Context) (images int, err error) {
	l, err := d.open(ctx, events.TagDemoted)
	if err != nil {
		return 0, err
	}
	err = l.runOffline(ctx, func() error {
		if err := l.CatchUp(ctx); err != nil {
			return err
		}
		kept := host.OpenConflicts(d.deps.FS, d.dir.Folder(), d.dir.Log)
		images = len(l.Replica.Images()) + len(kept.Names())
		return kept.Close()
	})
	return images, err
}

// finishOperations finishes the operations that an earlier opening left unfinished, under a tag of its own, so that the
// next primary inherits none.
func (l *openDirectory) finishOperations(ctx context.Context) error {
	if len(l.Replica.Unfinished()) == 0 && !l.lostSafeEntries() {
		return nil
	}
	if err := l.claimTag(ctx, events.TagOpened); err != nil {
		return err
	}
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	group, inner := errgroup.WithContext(ctx)
	writing, stop := context.WithCancel(inner)
	group.Go(func() error { return l.writer.Run(writing) })
	group.Go(func() error {
		defer stop()
		return ops.NewRunner(inner, l.Copy, l.writer, ops.Hooks{Allow: l.checks.Allow}).Recover(inner)
	})
	return group.Wait()
}

// recallLeases makes clients deliver their cached writes, and cache no more until release is called. A client that is
// away keeps its lease, and delivers to the next primary.
func (d *directory) recallLeases(ctx context.Context) (release func()) {
	l, err := d.current()
	if err != nil {
		return func() {}
	}
	release, err = l.clientServer.RecallConnected(ctx)
	if err != nil {
		d.dir.Log.Warn("the directory is let go of without all that clients have answered", "error", err)
		return func() {}
	}
	return release
}
