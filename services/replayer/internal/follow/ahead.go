package follow

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// sourceAhead returns an upper bound of what a forced promotion would lose. The copy ends at received, and its newest
// claim may be nil. The difference from the source's last head is such a bound only if that head continues the copy.
func sourceAhead(primary *primaryState, b *blockage, received events.Mark, claim *events.TagClaimed, resyncDue bool) api.Ahead {
	switch {
	case b.split != nil:
		seen := stampOf(b.splitAt)
		ahead := api.Ahead{Entries: b.split.Theirs.Entries, Bytes: b.split.Theirs.Bytes, Site: b.split.Peer, LastSeen: seen, Known: true}
		ahead.Measured = ahead.Entries == 0
		if !ahead.Measured {
			ahead.Seconds = seen.Sub(divergedAt(b.split, seen)).Seconds()
		}
		return ahead
	case claim != nil && claim.Note().ReplacedBy != "":
		return api.Ahead{Site: claim.Note().ReplacedBy, ReplacedAt: claim.Note().PromotedAt}
	case primary.head == nil:
		return api.Ahead{}
	}

	head := primary.head.Logged
	ahead := api.Ahead{
		Site:     cmp.Or(primary.headOrigin(), primary.headSite),
		LastSeen: stampOf(primary.lastContact()),
		Measured: primary.dating == measured,
	}
	if !ahead.Measured {
		ahead.LastSeen = primary.earliestStamp()
	}
	if resyncDue && head.Position.Tag() != received.Position.Tag() { // the head was for the staging copy, which a promotion drops
		return ahead
	}

	ahead.Known = primary.dating != undated
	hasAllConfirmed := primary.head.Confirmed != 0 && primary.head.Confirmed <= received.Position
	ahead.Synchronous = !resyncDue && hasAllConfirmed
	if successor := primary.successor(claim); successor != nil && !successor.Recreated { // nothing was ever heard of its writes
		ahead.Site = successor.Site
		ahead.LastSeen = min(ahead.LastSeen, successor.At)
		ahead.Synchronous = false
		ahead.Measured = false
	}
	if head.Position <= received.Position {
		return ahead
	}

	// The primary has logged entries that the copy lacks.
	ahead.Entries = head.Entries - min(received.Entries, head.Entries)
	ahead.Bytes = head.Bytes - min(received.Bytes, head.Bytes)
	period := head.Time.Sub(received.Time)
	if received.Position <= primary.setBackBefore { // the primary's clock was set back within that period
		period += primary.setBack
	}
	ahead.Seconds = max(0, period.Seconds())
	ahead.Known = ahead.Known && period > -clockTolerance
	idleUntil := ahead.LastSeen
	if primary.seen() {
		idleUntil = primary.head.At + events.Instant(primary.confirmedFor())
	}
	ahead.Idle = max(0, idleUntil.Sub(head.Time).Seconds())
	return ahead
}

// divergedAt returns the earliest time that either site's clock gives for a split, and at most latest.
func divergedAt(s *api.Split, latest events.Instant) events.Instant {
	times := []events.Instant{s.CommonTime}
	for _, side := range []api.SplitSide{s.Ours, s.Theirs} {
		times = append(times, side.Writes.From)
		for _, tag := range side.Tags {
			times = append(times, tag.At)
		}
	}
	for _, at := range times {
		if at != 0 {
			latest = min(latest, at)
		}
	}
	return latest
}
