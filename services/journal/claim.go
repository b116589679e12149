package journal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// claimTries bounds how often a tag is claimed when a former owner is still writing.
const claimTries = 10

// claimPatiently claims a tag behind the log's end, which fences every earlier writer.
// It goes on behind a writer that is still writing, and waits while the log is full: then attend
// has followers served.
func (l *life) claimPatiently(ctx context.Context, reason events.TagReason, attend func() error) error {
	for tries := 0; tries < claimTries; {
		err := l.claimTag(ctx, reason)
		switch {
		case err == nil:
			return l.Tail.Drain(ctx)
		case errors.Is(err, bus.ErrFull):
			l.state.becameFull(err)
			if err := attend(); err != nil {
				return err
			}
			l.Tail.Press()
			wait.Sleep(ctx, fullRetryTime)
		case l.res.replicated() && (errors.Is(err, bus.ErrOvertaken) || errors.Is(err, bus.ErrRolledBack)):
			tries++
			if err := l.readOn(ctx, reason, err); err != nil {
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

// mayClaim refuses an orderly promotion while the demotion of the former owner was not
// replayed here, and an ordinary opening of what this site does not own: somebody else
// may.
func (l *life) mayClaim(reason events.TagReason) error {
	name, self := l.Dir.Name, l.res.deps.Node.Site
	promoting := reason == events.TagPromoted || reason == events.TagForced
	if !l.Replica.Consistent() || promoting && !l.Replica.Complete() {
		return errIncomplete()
	}
	tag := l.Replica.Tag()
	demoted := tag != nil && tag.Reason == events.TagDemoted
	// A promotion that failed may have logged its claim, and nothing else.
	begun := tag != nil && tag.Reason == events.TagPromoted && tag.Site == self.UUID && l.Tail.Marks().Logged.Same(tag.Mark)
	switch {
	case reason == events.TagForced:
		return nil
	case reason == events.TagPromoted && l.Replica.Whole() != nil:
		return fault.New(fault.Busy, "the copy of %s here is not whole: %w; promote another site's, or resync this one, or promote with --force and go on without what it lacks",
			name, l.Replica.Whole())
	case reason == events.TagPromoted && !demoted && !begun:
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

// awaitReturn has the journal wait for another site's copy that was primary before. That is to spare it a
// resync: no promotion fails because of it.
func (l *life) awaitReturn(ctx context.Context) {
	d := l.res
	err := d.clients.AwaitReturn(ctx, d.deps.Bus, d.dir.ID, d.dir.Name.Pool, l.Replica.Tag(), l.Tail.Marks().Logged, host.Applied(l.Replica))
	if err != nil && ctx.Err() == nil {
		d.dir.Log.Warn("the journal does not wait for the former primary, which may need a resync when it is back", "error", err)
	}
}

// claimTag claims the tag after the log's end, as far as the caller knows it, unless this
// node's tenure has ended. It is asked after that end is known: whoever was fenced later, and
// replaced, claims behind an end that is none any more, and whoever was fenced before is
// told so here. So a fenced node never takes a tag from its successor.
func (l *life) claimTag(ctx context.Context, reason events.TagReason) error {
	if err := l.committed(ctx, l.Tail.Marks().Committed); err != nil {
		return fmt.Errorf("claim a tag: %w", err)
	}
	self, err := site.Current(ctx, l.res.deps.Bus)
	if err != nil {
		return err
	}
	// A tag of a tail that was lost was given out all the same.
	noted, _ := l.Replica.Notes().NotedSafe()
	last := max(l.Tail.Marks().Logged.Position.Tag(), noted.Position.Tag(), l.res.above)
	if reason == events.TagForced && last < math.MaxUint32/2 { // the other half is left to openings
		last += forcedLead
	}
	tag, err := last.Next(self.Number)
	if err != nil {
		return err
	}
	if reason == events.TagOpened && l.gaveUp() {
		reason = events.TagLost // and died before this was said
	}
	if err := l.Journal.CloseFront(ctx); err != nil { // what a former owner has answered makes the claim fail
		return err
	}
	l.front.Begin()
	_, err = l.logClaim(ctx, tag, reason, func(mark events.Mark) { l.writer = l.newWriter(mark) })
	return err
}

// gaveUp reports whether the journal ends before what was noted to be safe in it: that was
// given up, or it would not have been opened.
func (l *life) gaveUp() bool {
	noted, _ := l.Replica.Notes().NotedSafe()
	return noted.Position > l.Tail.Marks().Logged.Position
}

// logClaim logs a tag behind the log's end, which the caller knows to be its own. logged
// is called before the tail goes on from there.
func (l *life) logClaim(ctx context.Context, tag events.Tag, reason events.TagReason, logged func(events.Mark)) (events.Mark, error) {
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

// newClaim returns this node's claim of a tag behind the end of a tail's log.
func (d *dirResources) newClaim(tag events.Tag, reason events.TagReason, t *applier.Applier) *events.TagClaimed {
	node := d.deps.Node
	return &events.TagClaimed{
		Tag: tag, Reason: reason, Site: node.Site.UUID, Node: node.Name, Incarnation: node.Incarnation, Predecessor: t.Marks().Logged,
	}
}

// appendClaim gives a claim its mark, logs it, calls logged, and hands it to the tail.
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

// nextTag logs a tag that the writer has numbered. A site that was given another number
// meanwhile must not use its former one: another site may have it.
func (l *life) nextTag(ctx context.Context, tag events.Tag, reason events.TagReason) (events.Mark, error) {
	self, err := site.Current(ctx, l.res.deps.Bus)
	if err != nil {
		return events.Mark{}, err
	}
	if self.Number != tag.Site() {
		return events.Mark{}, fmt.Errorf("claim tag %d: the site has number %d now", tag, self.Number)
	}
	return l.logClaim(ctx, tag, reason, func(events.Mark) {})
}

func (l *life) newWriter(claim events.Mark) *writer {
	cfg := l.res.writerConfig(l.Copy, events.EntriesSubject(l.res.deps.Node.Site.Name, l.Dir.ID))
	cfg.Claim, cfg.Front, cfg.FrontEnabled = l.nextTag, l.front.Log, l.front.applies
	cfg.OnFull = func(why error) {
		l.state.becameFull(why)
		if why != nil {
			l.Tail.Press()
		}
	}
	w := newWriter(cfg, claim)
	w.SetMastersOutage(l.res.copies.outage())
	return w
}

// writerConfig returns the part of a writer's configuration that the main and the local journal have in common.
func (e *environment) writerConfig(c *host.Copy, subject string) writerConfig {
	t := e.deps.Timeouts
	return writerConfig{
		Store: c.Replica, Log: c.Journal, Applier: c.Tail, Subject: subject, Settings: e.deps.Settings, Logger: c.Dir.Log,
		Timeouts: writerTimeouts{Full: t.Full, Append: t.Append, Quorum: t.Quorum, Election: t.Election}, Replicated: e.replicated(),
	}
}

func errIncomplete() error {
	return absent{fault.New(fault.NotReady, "there is nothing complete to promote: its first sync has not ended")}
}

// staleRetryTime is the pause before a replicated log is asked again whose answer may have been an old one.
const staleRetryTime = 100 * time.Millisecond

// catchUp is [host.Copy.CatchUp] that does not believe at once that a replicated log has lost its tail: a server
// that lags, or was cut off, answers with the past.
func (l *life) catchUp(ctx context.Context) error {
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
		if !wait.Sleep(ctx, staleRetryTime) {
			return ctx.Err()
		}
	}
}

// readOn follows a claim that a replicated log has refused, until the log shows what lies behind the end that was
// known: only then can another claim succeed. What it shows may forbid that.
func (l *life) readOn(ctx context.Context, reason events.TagReason, refused error) error {
	known := l.Tail.LastSequence()
	for began := time.Now(); ; {
		if err := l.catchUp(ctx); err != nil {
			return err
		}
		switch {
		case l.Tail.LastSequence() > known:
			return l.mayClaim(reason)
		case time.Since(began) >= l.timeouts().StaleLeader:
			return refused
		case !wait.Sleep(ctx, staleRetryTime):
			return ctx.Err()
		}
	}
}
