package holder

import (
	"tidemark/events"
	"tidemark/internal/fault"
)

// Oldest returns the client of a directory's journal that reads the least; one without a name if all read what this
// program does. Clients of the site that is followed from here do not count, nor does one that was disconnected:
// it reads nothing before it is let in again.
func (c *Clients) Oldest(id events.DirectoryID, followed string) events.PositionCommitted {
	oldest := events.PositionCommitted{Reads: events.RevisionNewest}
	for _, f := range c.Others(id) {
		if f.Reads < oldest.Reads && f.State != events.ClientDisconnected && f.Site != followed {
			oldest = f
		}
	}
	return oldest
}

// readable refuses a follower that would take the directory for a damaged one.
func (s SyncSource) readable(reads events.Revision) error {
	if reads >= events.RevisionLocal {
		return nil
	}
	for _, image := range s.Replica.Images() {
		if image.Local() {
			return fault.New(fault.NotReady, "image %s has the feature %s, which this site's version of Tidemark does not understand: update it",
				s.Name.Join(image.Name), events.FeatureLocal)
		}
	}
	return nil
}
