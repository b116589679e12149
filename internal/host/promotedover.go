package host

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// LastWrite returns when an image of a copy last changed, by its writer's clock. If the journal no longer has that
// change, exact is false and the result is an upper bound.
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

// promotedOver describes the other side's first forced promotion, or returns nil. changed is set if an image has changed
// here since the histories diverged.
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

	// Compare the two timestamps, with the difference of the sites' clocks.
	sent := time.Now()
	reply, err := at.read(ctx, api.HistoryRequest{Site: at.Self, Below: 1})
	over.WrittenAfter = api.WrittenUnknown
	if err == nil {
		lead := clockLead(sent, time.Now(), reply.Now)
		over.WrittenAfter = writtenAfter(last.Sub(over.At), lead, exact)
	}
	return over
}

// clockLead returns how far another clock is ahead at most, given its reading during a request. It is zero if the
// reading is missing, or shows no difference.
func clockLead(sent, answered time.Time, theirs events.Instant) time.Duration {
	if theirs == 0 {
		return 0
	}
	if t := theirs.Time(); t.Before(sent) || t.After(answered) {
		return t.Sub(sent)
	}
	return 0
}

// writtenAfter decides whether a write came after a promotion. gap is the difference of their timestamps, and lead how
// far the promotion's clock is ahead now. Either clock may have been set since, so the answer must hold both with and
// without that correction.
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

// doubtClocks takes back what a comparison has concluded from a wrong clock. now and theirNow are readings of both clocks,
// and lead is the result of [clockLead].
func doubtClocks(s *api.Split, now, theirNow events.Instant, lead time.Duration) {
	wasWrong := hasImpossibleTime(s.Ours, s.CommonTime, now) || hasImpossibleTime(s.Theirs, s.CommonTime, theirNow)
	if wasWrong && s.PromotedOver != nil && s.Ours.Writes.Until != 0 {
		s.PromotedOver.WrittenAfter = api.WrittenUnknown
	}
	if s.Keep == "" {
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

// hasImpossibleTime reports whether a side has a time from before the split, or from the future. A zero is not known.
func hasImpossibleTime(s api.SplitSide, split, now events.Instant) bool {
	impossible := func(at events.Instant) bool {
		beforeSplit := split != 0 && split.Sub(at) > clockSlack
		inFuture := now != 0 && at.Sub(now) > clockSlack
		return at != 0 && (beforeSplit || inFuture)
	}
	return impossible(s.Promoted) || impossible(s.Writes.Until)
}
