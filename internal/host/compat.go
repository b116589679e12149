package host

import (
	"slices"

	"tidemark/events"
)

// hasLegacyFollower reports whether a replica of release 0.1.0 may be following the journal. Such a replica has no
// feed, so it learns how far the journal reaches only from the heads that are sent to the directory's head subject.
func (h *Heads) hasLegacyFollower() bool {
	return slices.ContainsFunc(h.service.Followers.Others(h.id), func(c events.PositionCommitted) bool {
		if c.Site == h.service.Node.Site.UUID { // a copy at this site needs a head only when the head has changed
			return false
		}
		// Release 0.1.0 does not set Reads. A follower that sets it uses a feed, and never subscribes to the subject.
		if c.Reads > 0 {
			return false
		}
		// An awaited follower is a former primary that has not returned yet.
		return c.State != events.ClientRemoved && !h.service.Followers.Awaited(c) && !h.journal.Feeds(c.Client)
	})
}
