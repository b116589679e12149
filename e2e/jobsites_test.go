package e2e_test

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// heldJobs returns two sites with a directory for each scene, whose job is in its middle at both.
func heldJobs(t *testing.T, size int) (east, west *site, all []staged) {
	t.Helper()
	east, west = pair(t)
	for i, c := range scenes() {
		g := c.stage(east, fmt.Sprint("vms/d", i), size, west)
		g.hold(east)
		all = append(all, g)
	}
	for _, g := range all {
		awaitLevel(t, east, west, g.dir)
	}
	return east, west, all
}

// demandEndedAlike fails the test unless both sites have the chain that a job makes.
func (g staged) demandEndedAlike(primary, replica *site, want catalogue) {
	primary.t.Helper()
	demandSame(primary, replica, g.dir, want)
	if g.layers > 0 {
		primary.awaitLayers(g.dir, g.layers)
		replica.awaitLayers(g.dir, g.layers)
	}
}

// TestReplicaFollowsJobs has each job run to its end, and the primary killed in its middle: the replica's chain ends
// like the primary's without a resync, and it lists the job.
func TestReplicaFollowsJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, largeScene)
	east.kill()
	east.start()
	for _, g := range all {
		g.demandEndedAlike(east, west, g.finish(east))
		awaitJobEvents(g.dir, g.told(), east)
		west.awaitJob(g.dir, "has ended", func(j api.Job) bool { return j.Ending == g.ending })
	}
	if resyncs := west.lifecycle("resync_started"); len(resyncs) > 0 {
		t.Errorf("the replica needed resyncs: %q", resyncs)
	}
}

// TestPromotedInTheMiddleOfJobs moves directories to the other site, in order, while their jobs run: it carries them
// on, and the former primary follows.
func TestPromotedInTheMiddleOfJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, smallScene)
	for _, g := range all {
		east.must("mirror", "demote", g.dir)
	}
	for _, g := range all {
		t.Log(g.name)
		west.promote(g.dir)
		g.demandEndedAlike(west, east, g.finish(west))
		awaitJobEvents(g.dir, g.told(), east, west)
	}
}

// TestPromotedByForceInTheMiddleOfJobs loses the primary while jobs run. The other site carries them on; the lost one
// comes back with the same jobs open, and ends like it.
func TestPromotedByForceInTheMiddleOfJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, largeScene)
	east.kill()
	after := make([]catalogue, len(all))
	for i, g := range all {
		t.Log(g.name)
		west.must("mirror", "promote", "--force", g.dir)
		after[i] = g.finish(west)
		west.demandCatalogue(g.dir, after[i])
	}
	east.start()
	for _, g := range all {
		east.must("mirror", "demote", g.dir)
		east.must("mirror", "resync", g.dir)
	}
	for i, g := range all {
		t.Log(g.name)
		g.demandEndedAlike(west, east, after[i])
		awaitJobEvents(g.dir, g.told(), east, west)
	}
}

// TestPromotedSiteCancelsJobs gives the jobs up that a promoted site has inherited: all is as before them, at both
// sites, also what a restore had changed already.
func TestPromotedSiteCancelsJobs(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west, all := heldJobs(t, smallScene)
	for _, g := range all {
		if !east.jobs(g.dir)[0].State.Takes(events.JobCancel) { // it is finalizing
			continue
		}
		t.Log(g.name)
		east.must("mirror", "demote", g.dir)
		west.promote(g.dir)
		job, want := query[api.Job](west, "job", "cancel", g.about), g.before
		if job.Ending == events.JobStopped {
			want = want.showing("a", "c")
			want["a"].Snaps[job.Kept] = snapState{Content: g.before["a"].Content}
		}
		demandSame(west, east, g.dir, want)
	}
}
