package failover

import (
	"context"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// assessConflicts gathers two things for the move's report. For a directory with conflict images, it finds this site's
// last promotion, which tells new conflict images from old ones. For a blocked directory with two histories, it finds
// what each side has that the other lacks. Writes that cannot be compared count as lost.
func (m *Move) assessConflicts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/6) // the other checks need the rest of the time
	defer cancel()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, t := range m.tasks {
		group.Go(func() error {
			if m.Back && t.moves && len(t.here.status.Conflicts) > 0 {
				t.lastPromoted = m.lastPromotion(ctx, t.here.Directory).Mark.Position
			}
			if t.step == Blocked && !m.Force {
				t.unshared = m.withoutShared(ctx, t.pair)
			}
			return nil
		})
	}
	_ = group.Wait() // none returns an error
}

// lastPromotion returns the claim with which this site was last promoted, or zero.
func (m *Move) lastPromotion(ctx context.Context, d api.Directory) (last events.TagClaimed) {
	history, _ := api.HistoryRead.Call(ctx, m.Here.HostOnce(d), api.HistoryRequest{Site: m.siteUUID})
	for _, tag := range history.Tags {
		if tag.Site == m.siteUUID && (tag.Reason == events.TagPromoted || tag.Reason == events.TagForced) {
			last = tag
		}
	}
	return last
}

// hasNewConflicts reports whether one of the directory's conflict images may come from this move, or from an earlier
// run of it that was killed. The name of a conflict image ends with the position at which it left the history. The
// image counts as new unless that position is before this site's last promotion before the move.
func (t *task) hasNewConflicts() bool {
	return slices.ContainsFunc(t.here.status.Conflicts, func(c api.ConflictImage) bool {
		suffix := c.Image[strings.LastIndex(c.Image, "-")+1:]
		at, err := events.ParsePosition(suffix)
		return err != nil || at >= t.lastPromoted
	})
}

// Unshared returns a directory's split brain without the writes that both sides have, or nil if that is not known.
// It needs no [Move.Check].
func (m *Move) Unshared(ctx context.Context, name events.DirectoryName, site string) *api.Split {
	for _, at := range m.peers {
		if at.Site != site || at.client == nil {
			continue
		}
		if p, err := m.reread(ctx, pair{name: name, peer: at}); err == nil {
			return m.withoutShared(ctx, p)
		}
	}
	return nil
}

// withoutShared returns the two sides of a directory's split brain, without the writes that both sides have because a
// gateway has sent them to both. It returns nil if the directory has only one history.
func (m *Move) withoutShared(ctx context.Context, p *pair) *api.Split {
	if p.here.status.Sides() == nil {
		return nil
	}
	s := *p.here.status.Sides()
	choices := slices.Clone(s.Choices)
	// deduct reduces a side's counts to what would really be lost. step is the action that would give that side up:
	// Resync replaces this site's history, and Overrule replaces the other site's.
	deduct := func(side *api.SplitSide, step Step) {
		lost := m.lossOf(ctx, p, step)
		side.Entries = lost.Entries
		side.Bytes = lost.Bytes
		for i, c := range choices {
			if c.Keep != side.Site {
				choices[i].GivesUp = overview.GivenUp(*side)
			}
		}
	}
	deduct(&s.Ours, Resync)
	deduct(&s.Theirs, Overrule)
	s.SetChoices(choices...)
	return &s
}
