//go:build long

package backup_test

import (
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// A snapshot must have every write that was answered, so it waits for a gateway that is away with its cache.
func TestScheduleWaitsForTheHolderOfALease(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = time.Second })
	r := harness.NewRemote(t, "--cache", "writeback")
	r.Cache("late")
	r.Site.Must("schedule", "create", harness.GuestDirectory, "often", "--every", "5s")
	listed := func(what string, ok func(api.Schedule) bool) (s api.Schedule) {
		harness.Await(t, harness.WaitTimeout, what, func() error {
			s = harness.Query[[]api.Schedule](r.Site, "schedule", "list", harness.GuestDirectory)[0]
			return harness.Unless(ok(s), "%+v", s)
		})
		return s
	}
	if s := listed("it is overdue", func(s api.Schedule) bool { return s.Overdue }); s.Snapshots > 0 || !harness.Contains(s.Error.String(), "client evict") {
		t.Errorf("%+v", s)
	}
	r.Wire.Heal()
	s := listed("it takes a snapshot", func(s api.Schedule) bool { return s.Snapshots > 0 })
	r.Site.DemandHolds(harness.GuestImage+"@"+s.LastSnapshot, "late")
}
