package policy_test

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/policy"
)

func TestRecordsGoOnceASnapshotHasDroppedTheirDirectory(t *testing.T) {
	t.Parallel()
	const existing, forgotten, dropped = "000000000000000e", "000000000000000f", "000000000000000d"
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.addDirectories(existing, forgotten)
	c.publish(events.StreamDirectories, &events.DirectoryForgotten{Directory: forgotten, Pool: "vms"})
	want := []string{events.LeaseSubject("n9", events.ServiceJournal), (&events.PositionsSwept{}).Subject()}
	c.publish(events.StreamPositions, &events.LeaseEnded{Node: "n9", Service: events.ServiceJournal})
	for _, id := range []events.DirectoryID{existing, forgotten, dropped} {
		for _, f := range []events.Fact{
			&events.PositionCommitted{Directory: id, Client: "east.n9"}, &events.CopyJobsRecorded{Directory: id},
			&events.PositionsFenced{Directory: id}, &events.PositionsFenced{Directory: id, Node: "n8"},
		} {
			if c.publish(events.StreamPositions, f); id != dropped {
				want = append(want, f.Subject())
			}
		}
	}
	slices.Sort(want)
	c.startEvents()
	sitetest.Run(t, policy.New(policy.Deps{
		Bus: c.Bus, Node: c.Node, Log: c.Log, Timeouts: sitetest.Timeouts(t, policy.DefaultTimeouts()), CompactAfter: 1,
	}).Run)
	sitetest.Eventually(t, "only the records of the dropped directory are gone", func() bool {
		return slices.Equal(ok(c.Bus.Subjects(t.Context(), events.StreamPositions))(t), want)
	})
}
