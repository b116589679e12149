package followers

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/store/applier"
)

// An owner logs an entry only if every copy can read its revision. None of that knowledge waits for a write, and all of
// it is in POSITIONS:
//
//   - A copy at this site publishes its revision whenever its record has another.
//   - A replica reports the lowest revision of itself and its followers when it connects, and when that changes.
//   - A source sends the same in its heads, so that a replica that is promoted knows it of its former primary.

// Oldest returns the record of the follower that can read only the lowest revision of the entry format, among the
// followers of a directory's journal. If all followers can read this program's revision, it returns a record with that
// revision and no name. followed is the UUID of a site whose followers are ignored, or "".
func (t *Tracker) Oldest(id events.DirectoryID, followed string) events.PositionCommitted {
	oldest := events.PositionCommitted{Reads: events.RevisionNewest}
	for _, f := range t.readers(id) {
		if f.Reads < oldest.Reads && f.Site != followed {
			oldest = f
		}
	}
	return oldest
}

// readers returns the records of the other copies that will read a directory's journal. It omits disconnected
// followers, which read nothing until they are admitted again. Of each other site, it keeps only the node that has
// reported last. A site follows from one node, which reports for all copies of the site, so a record from its former
// node is outdated.
func (t *Tracker) readers(id events.DirectoryID) []events.PositionCommitted {
	all := slices.DeleteFunc(t.Others(id), func(f events.PositionCommitted) bool { return f.State == events.ClientDisconnected })
	return slices.DeleteFunc(slices.Clone(all), func(f events.PositionCommitted) bool {
		if f.Site == t.node.Site.UUID {
			return false
		}
		return slices.ContainsFunc(all, func(other events.PositionCommitted) bool { return succeeds(other, f) })
	})
}

// succeeds reports whether later is another node of earlier's site, and has reported more recently.
func succeeds(later, earlier events.PositionCommitted) bool {
	name, _ := applier.OriginalName(later.Client)
	former, _ := applier.OriginalName(earlier.Client)
	return later.Site == earlier.Site && name != former && later.At > earlier.At
}

// registeredRevision returns the revision of the entry format that is recorded as readable for a follower that
// registers.
//
// The request gives only the follower's own revision, whereas the earlier reports of its site also covered the copies
// that follow it in turn. A lower revision from those reports is therefore kept until the next report. The exception is
// a follower that is copying objects, because it sends no report for a long time.
func (t *Tracker) registeredRevision(f events.PositionCommitted) events.Revision {
	if f.Site == t.node.Site.UUID || f.Copying {
		return f.Reads
	}
	for _, known := range t.readers(f.Directory) {
		if known.Site == f.Site {
			f.Reads = min(f.Reads, known.Reads)
		}
	}
	return f.Reads
}

// heardRevision returns the revision of the entry format that the named site last announced as readable by all its
// copies. It returns zero unless this site has followed that site.
func (t *Tracker) heardRevision(id events.DirectoryID, site string) events.Revision {
	if heard := t.Positions.Heard(id); heard.Source == site {
		return heard.Reads
	}
	return 0
}
