package host

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// LastWrite returns when an image of a copy last changed, by the writer's clock. If neither the last claim nor the
// journal has the time of that change, exact is false and the result is an upper bound.
func LastWrite(ctx context.Context, st *store.Store, log *bus.Log) (at events.Instant, exact bool) {
	last := st.LastWritten()
	h := HistoryOf(st)
	if n := len(h.Tags); n > 0 {
		if noted := h.Tags[n-1].Note().LastWrite; noted != 0 { // the last claim has recorded it
			return noted, true
		}
	}
	if at, err := applier.TimeOf(ctx, log, last); err == nil {
		return at, true
	}
	return tagPeriod(h, last).Until, false
}

// promotedOver describes the first forced promotion on the other side of a split brain, and whether this site still
// wrote after that promotion. It returns nil if there was no forced promotion. changed is true if an image has changed
// at this site since the histories diverged.
func (b SplitBrain) promotedOver(ctx context.Context, at RemoteCopy, changed bool) *api.PromotedOver {
	promotion, found := lists.Find(b.Relation.Theirs.Tags, func(t events.TagClaimed) bool { return t.Reason == events.TagForced })
	if !found {
		return nil
	}
	over := &api.PromotedOver{At: promotion.Mark.Time, WrittenAfter: api.WrittenNo}
	if !changed {
		return over
	}
	last, exact := LastWrite(ctx, b.Store, b.Journal)
	if exact {
		over.LastWrite = last
	}

	wroteKnowingly := slices.ContainsFunc(b.Relation.Ours.Tags, func(t events.TagClaimed) bool {
		return t.Note().OutdatedBy != "" && t.Note().Promotion == promotion.Tag && t.Mark.Position < b.Store.LastWritten()
	})
	if wroteKnowingly { // the journal has the news of the promotion before the write, so no clock is needed
		over.WrittenAfter = api.WrittenYes
		return over
	}

	// The write and the promotion were stamped by different sites' clocks, so read the other site's clock to allow for
	// the difference. Below: 1 asks for a reply without tags.
	sent := time.Now()
	reply, err := at.read(ctx, api.HistoryRequest{Site: at.Self, Below: 1})
	over.WrittenAfter = api.WrittenUnknown
	if err == nil {
		lead := clockLead(sent, time.Now(), reply.Now)
		over.WrittenAfter = writtenAfter(last.Sub(over.At), lead, exact)
	}
	return over
}

// clockLead returns an upper bound for how far another site's clock is ahead of ours. The result is negative if that
// clock is slow. The parameter theirs is a reading of that clock, taken during a request. sent and answered are the
// start and end of that request, by our clock. The result is zero if the reading is missing (zero), or lies within the
// request and so shows no difference.
func clockLead(sent, answered time.Time, theirs events.Instant) time.Duration {
	if theirs == 0 {
		return 0
	}
	if t := theirs.Time(); t.Before(sent) || t.After(answered) {
		return t.Sub(sent)
	}
	return 0
}

// writtenAfter decides whether a write at this site came after a promotion at another site. gap is the write's
// timestamp minus the promotion's, and lead is how far the other site's clock is ahead now. Either clock may have been
// set since, so the answer must hold both with and without the correction by lead. If exact is false, the write's
// timestamp is only an upper bound, which can prove "no" but not "yes".
func writtenAfter(gap, lead time.Duration, exact bool) api.Written {
	switch {
	case max(gap, gap+lead) < 0:
		return api.WrittenNo
	case min(gap, gap+lead) >= 0 && exact:
		return api.WrittenYes
	}
	return api.WrittenUnknown
}

// clockSlack is how far two clocks may differ before one counts as wrong.
const clockSlack = time.Second

// doubtClocks removes from the description of a split brain the conclusions that may rest on a wrong clock: whether
// this site wrote after the other site's promotion, and the advice on which side to keep. now and theirNow are readings
// of this site's clock and the other site's, and lead is how far the other site's clock is ahead.
func doubtClocks(s *api.Split, now, theirNow events.Instant, lead time.Duration) {
	wasWrong := hasImpossibleTime(s.Ours, s.CommonTime, now) || hasImpossibleTime(s.Theirs, s.CommonTime, theirNow)
	if wasWrong && s.PromotedOver != nil && s.Ours.Writes.Until != 0 {
		s.PromotedOver.WrittenAfter = api.WrittenUnknown
	}
	if s.Keep == "" { // no side was recommended
		return
	}

	// Choose again, with the other side's times moved to this site's clock.
	corrected := s.Theirs
	for _, at := range []*events.Instant{&corrected.Promoted, &corrected.Writes.Until} {
		if *at != 0 {
			*at = events.InstantOf(at.Time().Add(-lead))
		}
	}
	keep, _, sure := preferredSide(&corrected, &s.Ours)
	adviceHolds := !wasWrong && sure && keep.Site == s.Keep

	givenUp := s.Ours
	if s.Keep == s.Ours.Site {
		givenUp = s.Theirs
	}
	restsOnTimes := max(givenUp.Writes.Until, givenUp.Promoted) != 0
	if restsOnTimes && !adviceHolds {
		s.Keep = ""
		s.Why = api.ClocksDisagreed
	}
}

// hasImpossibleTime reports whether the promotion or the last write of one side of a split brain is dated before the
// split or after now, which proves that a clock was wrong. A time of zero is unknown, and is not compared.
func hasImpossibleTime(s api.SplitSide, split, now events.Instant) bool {
	impossible := func(at events.Instant) bool {
		beforeSplit := split != 0 && split.Sub(at) > clockSlack
		inFuture := now != 0 && at.Sub(now) > clockSlack
		return at != 0 && (beforeSplit || inFuture)
	}
	return impossible(s.Promoted) || impossible(s.Writes.Until)
}
