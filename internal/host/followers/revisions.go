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

// Oldest returns the follower of a directory's journal that supports the lowest revision, or a record without a name if
// all support this program's. It ignores the followers of the site whose UUID is followed.
func (t *Tracker) Oldest(id events.DirectoryID, followed string) events.PositionCommitted {
	oldest := events.PositionCommitted{Reads: events.RevisionNewest}
	for _, f := range t.readers(id) {
		if f.Reads < oldest.Reads && f.Site != followed {
			oldest = f
		}
	}
	return oldest
}

// readers returns the records of the other copies that will read a directory's journal. A disconnected follower reads
// nothing until it is admitted again. Another site follows from one node, which reports for all its copies, so the
// record that a replica has left at its former node says nothing.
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

// registeredRevision returns the revision to record for a follower that registers. Its request gives only its own
// revision, so a lower one that its site has reported for its followers stays until the next report. That does not apply
// to a follower that is copying, because it sends no report for a long time.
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

// heardRevision returns what the site of that name last said that its copies read, if this site has followed it.
func (t *Tracker) heardRevision(id events.DirectoryID, site string) events.Revision {
	if heard := t.Positions.Heard(id); heard.Source == site {
		return heard.Reads
	}
	return 0
}
