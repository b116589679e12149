package overview

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// ServesGuests reports whether this site is the directory's only primary, and no guest is known to wait or to get
// errors. It ignores problems that only weaken the protection of the data, such as a missing replica.
func (row Row) ServesGuests() bool {
	restoring := slices.ContainsFunc(row.Jobs, func(j api.Job) bool { return j.Type == events.JobRestore })
	if row.primaryState != primaryReady || row.Replaced != nil || restoring {
		return false
	}
	if len(FailingClients(row.ClientsStatus)) > 0 {
		return false
	}
	affectsGuests := func(w Warning) bool {
		ofProtection := w.Condition == condition.PrimaryReplaced || w.Condition == condition.SynchronousDegraded
		return (w.Rank.Critical() && !ofProtection) || w.Condition == condition.ClientAwaited
	}
	return !slices.ContainsFunc(row.Warnings(), affectsGuests)
}

// ReplacedSite returns the site that this primary has replaced in a forced fail-over, or "".
func (m Mirror) ReplacedSite() string {
	if m.Replaces != nil {
		return m.Replaces.Site
	}
	return m.lostSite
}
