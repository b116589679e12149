package host

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// This file supports followers of earlier releases.

// hasLegacyFollower reports whether a follower of release 0.1.0, which has no feed, depends on the head subject.
func (h *Heads) hasLegacyFollower() bool {
	return slices.ContainsFunc(h.service.Clients.Others(h.id), func(c events.PositionCommitted) bool {
		if c.Site == h.service.Node.Site.UUID { // a copy at this site needs only changes
			return false
		}
		if c.Reads > 0 { // a follower that reports its revision uses a feed, and never subscribes to the subject
			return false
		}
		return c.State != events.ClientRemoved && !h.service.Clients.Awaited(c) && !h.journal.Feeds(c.Client)
	})
}

// errTooOldFor refuses a bad block to a follower up to release 0.2.0, which has no checksums. Such a follower shows the
// text and tries again. With [fault.NotFound] it would skip the object, and with [fault.Corrupt] drop its copy.
func (s SyncSource) errTooOldFor(bad store.DamagedRange) error {
	others := slices.Concat(bad.Snapshots, bad.Clones)
	if bad.RestorePoints > 0 {
		others = append(others, "the history")
	}
	if bad.Trash {
		others = append(others, "the trash")
	}
	cure := "it is overwritten"
	if len(others) > 0 {
		cure += " and no longer in " + strings.Join(others, ", ")
	}
	return fault.New(fault.NotReady, "image %s has a bad block at %d at site %s, which this version of Tidemark would take for good: "+
		"copying goes on once the block is repaired, or %s, or this site is updated", s.Name.Join(cmp.Or(bad.Image, "(removed)")), bad.Offset, s.Site, cure)
}
