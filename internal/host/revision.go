package host

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
)

// Oldest returns the client of a directory's journal that supports the lowest revision, or a record without a name if
// all support this program's. It ignores clients of the followed site, and disconnected clients, which read nothing
// until they are admitted again.
func (c *Clients) Oldest(id events.DirectoryID, followed string) events.PositionCommitted {
	oldest := events.PositionCommitted{Reads: events.RevisionNewest}
	for _, f := range c.Others(id) {
		if f.Reads < oldest.Reads && f.State != events.ClientDisconnected && f.Site != followed {
			oldest = f
		}
	}
	return oldest
}

// RequireRevision returns an error if a known copy cannot read the entries of a revision. The error names the copy to
// update.
func (d *Directory) Understood(revision events.Revision, what string) error {
	oldest := d.Service.Clients.Oldest(d.ID, "")
	if oldest.Reads >= revision {
		return nil
	}
	return fault.New(fault.Busy,
		"the copy %s, or one that follows it, has not said that it understands %s: let it connect with a version that does, or give that copy up (`%s`)",
		oldest.Client, what, hints.Command("journal", "disconnect", d.Name.String(), "--client", oldest.Client))
}

// logsJobs reports whether entries of [events.RevisionJobs] will be logged without a further command.
func logsJobs(r *store.Store) bool {
	keep, points, _ := r.Past().Points()
	_, working := r.Jobs().Find(store.Job.Open)
	return working || len(points) > 0 || keep.Keep > 0
}

// AppliedRevision returns a revision that the last owner of a store's history is known to support.
func Applied(r *store.Store) events.Revision {
	if slices.ContainsFunc(r.Images(), func(i store.ImageInfo) bool { return slices.Contains(i.Features, events.FeatureShared) }) {
		return events.RevisionShared
	}
	if jobs, _ := r.Jobs().All(); len(jobs) > 0 || logsJobs(r) {
		return events.RevisionJobs
	}
	return 0
}

// checkRevision rejects a follower that is too old for the directory's entries, and would treat them as damage.
func (s SyncSource) checkRevision(reads events.Revision) error {
	if reads < events.RevisionJobs && logsJobs(s.Replica) {
		return fault.New(fault.NotReady, "%s keeps a history or has a job, which this site's version of Tidemark does not understand: update it", s.Name)
	}
	if reads >= events.RevisionNewest {
		return nil
	}
	for _, image := range s.Replica.Images() {
		for _, feature := range image.Features {
			if reads < events.RevisionOfFeature(feature) {
				return fault.New(fault.NotReady, "image %s has the feature %s, which this site's version of Tidemark does not understand: update it",
					s.Name.Join(image.Name), feature)
			}
		}
	}
	return nil
}
