package host

import (
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// An owner logs an entry only if every copy can read its revision. None of that knowledge waits for a write, and all of
// it is in POSITIONS:
//
//   - A copy at this site publishes its revision whenever its record has another.
//   - A replica reports the lowest revision of itself and its followers when it connects, and when that changes.
//   - A source sends the same in its heads, so that a replica that is promoted knows it of its former primary.

// Oldest returns the client of a directory's journal that supports the lowest revision, or a record without a name if
// all support this program's. It ignores the clients of the site whose UUID is followed.
func (c *Clients) Oldest(id events.DirectoryID, followed string) events.PositionCommitted {
	oldest := events.PositionCommitted{Reads: events.RevisionNewest}
	for _, f := range c.readers(id) {
		if f.Reads < oldest.Reads && f.Site != followed {
			oldest = f
		}
	}
	return oldest
}

// readers returns the records of the other copies that will read a directory's journal. A disconnected client reads
// nothing until it is admitted again. Another site follows from one node, which reports for all its copies, so the
// record that a replica has left at its former node says nothing.
func (c *Clients) readers(id events.DirectoryID) []events.PositionCommitted {
	all := slices.DeleteFunc(c.Others(id), func(f events.PositionCommitted) bool { return f.State == events.ClientDisconnected })
	return slices.DeleteFunc(slices.Clone(all), func(f events.PositionCommitted) bool {
		return f.Site != c.node.Site.UUID && slices.ContainsFunc(all, func(other events.PositionCommitted) bool { return succeeds(other, f) })
	})
}

// succeeds reports whether a client follows for its site in place of an earlier one.
func succeeds(later, earlier events.PositionCommitted) bool {
	name, _ := applier.OriginalName(later.Client)
	former, _ := applier.OriginalName(earlier.Client)
	return later.Site == earlier.Site && name != former && later.At > earlier.At
}

// registeredRevision returns the revision to record for a client that registers. Its request gives only its own, so a
// lower one that its site has reported for its followers stays until the next report. A new copy sends none for long.
func (c *Clients) registeredRevision(f events.PositionCommitted) events.Revision {
	if f.Site == c.node.Site.UUID || f.Copying {
		return f.Reads
	}
	for _, known := range c.readers(f.Directory) {
		if known.Site == f.Site {
			f.Reads = min(f.Reads, known.Reads)
		}
	}
	return f.Reads
}

// heardRevision returns what the site of that name last said that its copies read, if this site has followed it.
func (c *Clients) heardRevision(id events.DirectoryID, site string) events.Revision {
	if heard := c.positions.Heard(id); heard.Source == site {
		return heard.Reads
	}
	return 0
}

// RequireRevision returns an error if a known copy cannot read the entries of a revision. The error names the copy to
// update.
func (d *Directory) RequireRevision(revision events.Revision, what string) error {
	oldest := d.Service.Clients.Oldest(d.ID, "")
	if oldest.Reads >= revision {
		return nil
	}
	name := d.Name.String()
	if oldest.Site == d.Service.Node.Site.UUID {
		return fault.New(fault.Busy, "the copy %s has not said that it understands %s: upgrade its node, and start it; `%s` shows whether it runs",
			oldest.Client, what, hints.Command("cluster", "status", name))
	}
	giveUp := fmt.Sprintf("Only if it is gone for good, `%s` goes on without it: it then needs a resync",
		hints.Command("journal", "disconnect", name, "--client", oldest.Client))
	return fault.New(fault.Busy,
		"the copy %s, or one that follows it, has not said that it understands %s: upgrade all their nodes, and let it connect; `%s` shows when it was last heard. %s",
		oldest.Client, what, hints.Command("journal", "status", name), giveUp)
}

// usesJobEntries reports whether the store has an open job, a restore point or a history limit. Entries of
// [events.RevisionJobs] are then appended to the journal without a further command.
func usesJobEntries(st *store.Store) bool {
	keep, points, _ := st.RestorePoints().Points()
	_, working := st.Jobs().Find(store.Job.Open)
	return working || len(points) > 0 || keep.Keep > 0
}

// AppliedRevision returns a revision that the last owner of a store's history is known to support.
func AppliedRevision(st *store.Store) events.Revision {
	if len(st.Schedules().Schedules) > 0 { // their snapshots prove nothing: without a schedule, an older site may be primary
		return events.RevisionSchedules
	}
	if slices.ContainsFunc(st.Images(), func(i store.ImageInfo) bool { return slices.Contains(i.Features, events.FeatureShared) }) {
		return events.RevisionShared
	}
	if jobs, _ := st.Jobs().All(); len(jobs) > 0 || usesJobEntries(st) {
		return events.RevisionJobs
	}
	return 0
}
