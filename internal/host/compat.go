package host

import (
	"slices"

	"tidemark/events"
)

// hasLegacyFollower reports whether a replica of release 0.1.0 may be following the journal. Such a replica has no
// feed, so it learns how far the journal reaches only from the heads that are sent to the directory's head subject.
func (h *Heads) hasLegacyFollower() bool {
	return slices.ContainsFunc(h.service.Followers.Others(h.id), func(c events.PositionCommitted) bool {
		if c.Site == h.service.Node.Site.UUID { // a copy at this site needs only changes
			return false
		}
		if c.Reads > 0 { // a follower that reports its revision uses a feed, and never subscribes to the subject
			return false
		}
		// An awaited follower is a former primary that has not returned yet.
		return c.State != events.ClientRemoved && !h.service.Followers.Awaited(c) && !h.journal.Feeds(c.Client)
	})
}
