package host

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
	"tidemark/internal/stream/bus"
)

// WritesSince returns the period from the first to the last write after a position, or a zero period if nothing was
// written. If the journal no longer has one of these entries, the time of a neighbouring claim is used instead, which
// can only widen the period.
func WritesSince(ctx context.Context, st *store.Store, journal *bus.Log, since events.Position) api.Period {
	last := st.LastWritten()
	if last <= since {
		return api.Period{}
	}
	h := HistoryOf(st)
	first := since + 1 // the first entry after since
	for _, t := range h.Tags {
		// If the previous tag ends right before first, the entry can only come after this claim.
		if t.Predecessor.Position == first-1 {
			first = t.Mark.Position + 1
		}
	}

	period := api.Period{From: tagPeriod(h, first).From, Until: tagPeriod(h, last).Until, UntilIsBound: true}
	if at, err := applier.TimeOf(ctx, journal, first); err == nil {
		period.From = at
	}
	if at, err := applier.TimeOf(ctx, journal, last); err == nil {
		period.Until = at
		period.UntilIsBound = false
	}
	return period
}

// tagPeriod returns from when until when the tag of a position was in use.
func tagPeriod(h lineage.History, p events.Position) api.Period {
	period := api.Period{Until: h.End.Time}
	for _, t := range h.Tags {
		if t.Mark.Position > p {
			period.Until = t.Mark.Time
			break
		}
		period.From = t.Mark.Time
	}
	return period
}

// entriesPeriod estimates when a history's entries after the mark common were written. It is used for a site that does
// not report the times of its writes. The period reaches from the last claim before these entries (or from common) to
// the first claim after them (or to the end of the history).
func entriesPeriod(h lineage.History, common events.Mark) api.Period {
	period := api.Period{From: common.Time, Until: h.End.Time}
	for _, t := range h.Tags {
		switch {
		case t.Mark.Position <= common.Position: // a claim of the common history
			period.From = max(period.From, t.Mark.Time)
		case t.Mark.Entries == common.Entries: // a claim before the first of the entries
			period.From = t.Mark.Time
		case t.Mark.Entries == h.End.Entries: // the first claim after the last of them
			return api.Period{From: period.From, Until: t.Mark.Time}
		}
	}
	return period
}

// lastPromotion returns the time of the last promotion among claims, or zero.
func lastPromotion(tags []events.TagClaimed) events.Instant {
	for _, t := range slices.Backward(tags) {
		if t.Reason == events.TagForced || t.Reason == events.TagPromoted {
			return t.Mark.Time
		}
	}
	return 0
}

// preferredSide returns the side of a split brain whose history the operator is advised to keep, and the reason. sure
// is false if that side may lack writes that the operator wants. The result does not depend on the order of a and b, so
// both sites give the same advice.
func preferredSide(a, b *api.SplitSide) (keep *api.SplitSide, why string, sure bool) {
	// Make a the side that was promoted last or, failing that, written last. The name breaks a tie.
	order := cmp.Or(cmp.Compare(b.Promoted, a.Promoted), cmp.Compare(b.Writes.Until, a.Writes.Until), cmp.Compare(a.Site, b.Site))
	if order > 0 {
		a, b = b, a
	}
	promoted := a.Promoted > b.Promoted
	// inUse reports whether x is the only primary, and has the newest writes.
	inUse := func(x, y *api.SplitSide) bool { return x.Primary && !y.Primary && x.Writes.Until >= y.Writes.Until }

	switch {
	case promoted && b.Writes.Until <= a.Promoted:
		return a, a.Site + " was promoted last", true
	case promoted && a.Writes.Until == 0: // a has not been written since the split
		return b, fmt.Sprintf("guests have written only at %s since %s was promoted", b.Site, a.Site), true
	case inUse(a, b):
		return a, a.Site + " is the only primary and has the newest writes", true
	case inUse(b, a):
		return b, b.Site + " is the only primary and has the newest writes", true
	case promoted:
		return a, fmt.Sprintf("guests may have written at both sites since %s was promoted", a.Site), false
	}
	return a, "neither site was promoted over the other", false
}

// advise adds to s the operator's choices for resolving a split brain with a peer. Each choice has the commands that
// keep one side's history, and the preferred choice comes first. s.Keep names the side to keep only if the preference
// is certain.
func (b SplitBrain) advise(s *api.Split, peer events.PeerAdded) {
	ours := hints.Place{Site: b.Self.Site.Name, URL: b.Self.URL, Primary: b.Primary}
	// Programs find a choice by the words that end its line.
	const keeps = "keeps the history of %s"
	if peer.SameSite {
		s.Keep = s.Theirs.Site
		s.Why = "a second copy at its primary's site is never promoted"
		s.SetChoices(api.SplitChoice{Keep: s.Keep, Remedy: hints.Remedy{
			Steps: hints.Line{hints.Resync(b.Name, ours, "")}, GivesUp: overview.GivenUp(s.Ours), Effect: prose.Sprintf(keeps, peer.There(b.Name)),
		}})
		return
	}

	theirs := hints.PlaceOf(peer)
	theirs.Primary = b.TheirsPrimary
	var others []hints.Place
	for _, o := range b.Others {
		if o.Peer != peer.Peer && o.Peer != b.Self.Site.UUID {
			others = append(others, hints.PlaceOf(o))
		}
	}
	choice := func(keep, giveUp hints.Place, lost api.SplitSide) api.SplitChoice {
		steps := hints.Keep(b.Name, keep, append([]hints.Place{giveUp}, others...)...)
		r := hints.Remedy{Steps: steps, GivesUp: overview.GivenUp(lost), Effect: prose.Sprintf(keeps, keep.Site)}
		if b.Store != nil && b.Store.HasLocal() {
			r.Effect += prose.Sprintf(", and deletes the content of local images at %s", giveUp.Site)
		}
		return api.SplitChoice{Keep: keep.Site, Remedy: r}
	}

	choices := []api.SplitChoice{choice(theirs, ours, s.Ours), choice(ours, theirs, s.Theirs)}
	keep, why, sure := preferredSide(&s.Theirs, &s.Ours)
	if keep == &s.Ours {
		slices.Reverse(choices)
	}
	s.SetChoices(choices...)
	s.Why = why
	if sure {
		s.Keep = keep.Site
	}
}
