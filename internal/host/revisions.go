package host

import (
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

// RequireRevision returns an error if a known copy of the directory cannot read journal entries of the given format
// revision. what names the feature that needs the revision. The error tells the operator which copy to upgrade.
func (d *Directory) RequireRevision(revision events.Revision, what string) error {
	oldest := d.Service.Followers.Oldest(d.ID, "")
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

// UsesJobEntries reports whether the store has an open job, a restore point or a history limit. Entries of
// [events.RevisionJobs] are then appended to the journal without a further command.
func UsesJobEntries(st *store.Store) bool {
	keep, points, _ := st.RestorePoints().Points()
	_, working := st.Jobs().Find(store.Job.Open)
	return working || len(points) > 0 || keep.Keep > 0
}

// SchedulesRevision returns the revision that the store's schedules need, or zero if it has none.
func SchedulesRevision(st *store.Store) (revision events.Revision) {
	for _, s := range st.Schedules().Schedules {
		revision = max(revision, s.Settings.Revision())
	}
	return revision
}

// AppliedRevision returns a revision of the entry format that the directory's last owner is known to support, because
// the store uses a feature that needs the revision. It returns zero if the store uses no such feature.
func AppliedRevision(st *store.Store) events.Revision {
	// Only existing schedules count. The snapshots of a removed schedule prove nothing, because a site with an older
	// release may have become primary since the removal.
	if revision := SchedulesRevision(st); revision > 0 {
		return revision
	}
	isShared := func(i store.ImageInfo) bool { return slices.Contains(i.Features, events.FeatureShared) }
	if slices.ContainsFunc(st.Images(), isShared) {
		return events.RevisionShared
	}
	if jobs, _ := st.Jobs().All(); len(jobs) > 0 || UsesJobEntries(st) {
		return events.RevisionJobs
	}
	return 0
}
