package follow

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// sourceAhead estimates how much a forced promotion of this replica would lose. The result is an upper bound if its
// field Known is set. site is the name of this site. received is the end of the history that the promoted copy would
// have. claim is the copy's newest claim, or nil. resyncDue means that the copy still has to be resynced.
//
// Normally the loss is the difference between received and the primary's last head, its report of where its journal
// ends. That difference is a bound only if the head continues the copy's history. So a split brain, a replaced primary
// and a pending resync are special cases.
func sourceAhead(site string, primary *primaryState, b *blockage, received events.Mark, claim *events.TagClaimed, resyncDue bool) api.Ahead {
	// If the successor was this site, a resync has discarded its writes. Only the primary can have more, by an overrule.
	replacedByOther := claim != nil && claim.Note().ReplacedBy != "" && claim.Note().ReplacedBy != site
	switch {
	case b.split != nil: // a split brain: all that the other site has written since the split would be lost
		seen := stampOf(b.splitAt)
		ahead := api.Ahead{Entries: b.split.Theirs.Entries, Bytes: b.split.Theirs.Bytes, Site: b.split.Peer, LastSeen: seen, Known: true}
		ahead.Measured = ahead.Entries == 0
		if !ahead.Measured {
			ahead.Seconds = seen.Sub(divergedAt(b.split, seen)).Seconds()
		}
		return ahead
	case replacedByOther:
		return api.Ahead{Site: claim.Note().ReplacedBy, ReplacedAt: claim.Note().PromotedAt}
	case primary.head == nil:
		return api.Ahead{}
	}

	head := primary.head.Logged
	ahead := api.Ahead{
		Site:     cmp.Or(primary.headOrigin(), primary.headSite),
		LastSeen: stampOf(primary.lastContact()),
		Measured: primary.dating == measured, // the contact was timed by elapsed time, not by a time of day
	}
	if !ahead.Measured {
		ahead.LastSeen = primary.earliestStamp()
	}
	// During a resync, a head with another tag continues the staging copy and not the old copy. A promotion drops the
	// staging copy, so the loss is unknown.
	if resyncDue && head.Position.Tag() != received.Position.Tag() {
		return ahead
	}

	ahead.Known = primary.dating != undated
	// With synchronous mirroring, a copy that has reached the confirmed position loses no flushed write.
	hasAllConfirmed := primary.head.Confirmed != 0 && primary.head.Confirmed <= received.Position
	ahead.Synchronous = !resyncDue && hasAllConfirmed
	// If a successor has replaced the primary, this copy has heard of none of the successor's writes. So the loss reaches
	// back at least to the successor's promotion.
	if successor := primary.successor(claim); successor != nil && !successor.Recreated {
		if successor.Site != site {
			ahead.Site = successor.Site
		}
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
	// Idle is how long the primary is known to have written nothing after its last entry.
	idleUntil := ahead.LastSeen
	if primary.seen() {
		idleUntil = primary.head.At + events.Instant(primary.confirmedFor())
	}
	ahead.Idle = max(0, idleUntil.Sub(head.Time).Seconds())
	return ahead
}

// divergedAt returns the earliest time at which the two histories of a split brain may have diverged. It is the
// earliest of the times that the two sites have recorded for their last common entry, their own writes and their own
// claims. The result is no later than latest.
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
