package host

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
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

// Understood returns an error, which names the copy to update, while one that is known would stop at what a
// revision has brought.
func (d *Directory) Understood(revision events.Revision, what string) error {
	oldest := d.Service.Clients.Oldest(d.ID, "")
	if oldest.Reads >= revision {
		return nil
	}
	return fault.New(fault.Busy,
		"the copy %s, or one that follows it, has not said that it understands %s: let it connect with a version that does, or give that copy up (`%s`)",
		oldest.Client, what, hints.Command("journal", "disconnect", d.Name.String(), "--client", oldest.Client))
}

// logsJobs reports whether entries of [events.RevisionJobs] are to come without another command.
func logsJobs(r *store.Store) bool {
	keep, points, _ := r.Past().Points()
	_, working := r.Jobs().Find(store.Job.Open)
	return working || len(points) > 0 || keep.Keep > 0
}

// Applied returns a revision that whoever was the owner of a copy's history last is known to read.
func Applied(r *store.Store) events.Revision {
	if slices.ContainsFunc(r.Images(), func(i store.ImageInfo) bool { return slices.Contains(i.Features, events.FeatureShared) }) {
		return events.RevisionShared
	}
	if jobs, _ := r.Jobs().All(); len(jobs) > 0 || logsJobs(r) {
		return events.RevisionJobs
	}
	return 0
}

// readable refuses a follower that would take the directory for a damaged one.
func (s SyncSource) readable(reads events.Revision) error {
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
