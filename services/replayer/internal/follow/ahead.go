package follow

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// sourceAhead returns an upper bound of what a forced promotion would lose. The copy ends at received, and its newest
// claim may be nil. The difference from the source's last head is such a bound only if that head continues the copy.
func sourceAhead(h *primaryState, b *blockage, received events.Mark, claim *events.TagClaimed, resyncDue bool) api.Ahead {
	switch {
	case b.split != nil:
		seen := stampOf(b.splitAt)
		a := api.Ahead{Entries: b.split.Theirs.Entries, Bytes: b.split.Theirs.Bytes, Site: b.split.Peer, LastSeen: seen, Known: true}
		if a.Measured = a.Entries == 0; !a.Measured {
			a.Seconds = seen.Sub(divergedAt(b.split, seen)).Seconds()
		}
		return a
	case claim != nil && claim.Note().ReplacedBy != "":
		return api.Ahead{Site: claim.Note().ReplacedBy, ReplacedAt: claim.Note().PromotedAt}
	case h.head == nil:
		return api.Ahead{}
	}
	head := h.head.Logged
	a := api.Ahead{Site: cmp.Or(h.headOrigin(), h.headSite), LastSeen: stampOf(h.lastContact()), Measured: h.dating == measured}
	if !a.Measured {
		a.LastSeen = h.earliestStamp()
	}
	if resyncDue && head.Position.Tag() != received.Position.Tag() { // the head was for the staging copy, which a promotion drops
		return a
	}
	a.Known = h.dating != undated
	a.Synchronous = !resyncDue && h.head.Confirmed != 0 && h.head.Confirmed <= received.Position
	if s := h.successor(claim); s != nil && !s.Recreated { // nothing was ever heard of its writes
		a.Site = s.Site
		a.LastSeen = min(a.LastSeen, s.At)
		a.Synchronous = false
		a.Measured = false
	}
	if head.Position > received.Position {
		a.Entries = head.Entries - min(received.Entries, head.Entries)
		a.Bytes = head.Bytes - min(received.Bytes, head.Bytes)
		period := head.Time.Sub(received.Time)
		if received.Position <= h.setBackBefore {
			period += h.setBack
		}
		a.Seconds = max(0, period.Seconds())
		a.Known = a.Known && period > -clockTolerance
		until := a.LastSeen
		if h.seen() {
			until = h.head.At + events.Instant(h.confirmedFor())
		}
		a.Idle = max(0, until.Sub(head.Time).Seconds())
	}
	return a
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
