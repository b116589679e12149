//go:build medium || long

package jobs_test

import (
	"fmt"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// heldJobs returns two sites with a directory for each scene, whose job is in its middle at both.
func heldJobs(t *testing.T, size int) (east, west *harness.Site, all []staged) {
	t.Helper()
	east, west = harness.Pair(t)
	for i, c := range scenes() {
		g := c.stage(east, fmt.Sprint("vms/d", i), size, west)
		g.hold(east)
		all = append(all, g)
	}
	for _, g := range all {
		harness.AwaitLevel(t, east, west, g.dir)
	}
	return east, west, all
}

// demandEndedAlike fails the test unless both sites have the chain that a job makes.
func (g staged) demandEndedAlike(primary, replica *harness.Site, want harness.Catalogue) {
	primary.T.Helper()
	harness.DemandSame(primary, replica, g.dir, want)
	if g.layers > 0 {
		primary.AwaitLayers(g.dir, g.layers)
		replica.AwaitLayers(g.dir, g.layers)
	}
}

// TestReplicaFollowsJobs has each job run to its end, and the primary killed in its middle: the replica's chain ends
// like the primary's without a resync, and it lists the job.
func TestReplicaFollowsJobs(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, largeScene)
	east.Kill()
	east.Start()
	for _, g := range all {
		g.demandEndedAlike(east, west, g.finish(east))
		harness.AwaitJobEvents(g.dir, g.told(), east)
		west.AwaitJob(g.dir, "has ended", func(j api.Job) bool { return j.Ending == g.ending })
	}
	if resyncs := west.Lifecycle("resync_started"); len(resyncs) > 0 {
		t.Errorf("the replica needed resyncs: %q", resyncs)
	}
}

// TestPromotedInTheMiddleOfJobs moves directories to the other site, in order, while their jobs run: it carries them
// on, and the former primary follows.
func TestPromotedInTheMiddleOfJobs(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, smallScene)
	for _, g := range all {
		east.Must("mirror", "demote", g.dir)
	}
	for _, g := range all {
		t.Log(g.name)
		west.Promote(g.dir)
		g.demandEndedAlike(west, east, g.finish(west))
		harness.AwaitJobEvents(g.dir, g.told(), east, west)
	}
}

// TestPromotedByForceInTheMiddleOfJobs loses the primary while jobs run. The other site carries them on; the lost one
// comes back with the same jobs open, and ends like it.
func TestPromotedByForceInTheMiddleOfJobs(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, largeScene)
	east.Kill()
	after := make([]harness.Catalogue, len(all))
	for i, g := range all {
		t.Log(g.name)
		west.Must("mirror", "promote", "--force", g.dir)
		after[i] = g.finish(west)
		west.DemandCatalogue(g.dir, after[i])
	}
	east.Start()
	for _, g := range all {
		east.Must("mirror", "demote", g.dir)
		east.Must("mirror", "resync", g.dir)
	}
	for i, g := range all {
		t.Log(g.name)
		g.demandEndedAlike(west, east, after[i])
		harness.AwaitJobEvents(g.dir, g.told(), east, west)
	}
}

// TestPromotedSiteCancelsJobs gives the jobs up that a promoted site has inherited: all is as before them, at both
// sites, also what a restore had changed already.
func TestPromotedSiteCancelsJobs(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, smallScene)
	for _, g := range all {
		if !east.Jobs(g.dir)[0].State.Takes(events.JobCancel) { // it is finalizing
			continue
		}
		t.Log(g.name)
		east.Must("mirror", "demote", g.dir)
		west.Promote(g.dir)
		job, want := harness.Query[api.Job](west, "job", "cancel", g.about), g.before
		if job.Ending == events.JobStopped {
			want = showing(want, "a", "c")
			want["a"].Snaps[job.Kept] = harness.SnapState{Content: g.before["a"].Content}
		}
		harness.DemandSame(west, east, g.dir, want)
	}
}
