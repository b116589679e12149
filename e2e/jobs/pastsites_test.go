//go:build medium || long

package jobs_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// pastScene is a directory with a moment that its command, which lacks the new name, clones.
func pastScene() scene {
	return scene{prepare: spoiledSinceMoment, command: []string{"clone", "", "--at"}}
}

// TestFirstSyncBringsRestorePoints lets a replica come when a directory has a past. Marks can be cloned there, and it
// follows a restore to a moment from before it came.
func TestFirstSyncBringsRestorePoints(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	g := pastScene().stage(east, "vms/prod", smallScene)
	east.Must("mark", g.dir, "spoiled")
	east.Put(g.dir+"/a", 0, harness.Filled(5, 100_000))
	now := east.Catalogue(g.dir)
	west.Must("mirror", "add", g.dir)
	harness.DemandSame(east, west, g.dir, now)
	west.Must("clone", g.dir, "--at", "spoiled", "vms/drill")
	west.DemandCatalogue("vms/drill", g.before)
	harness.Await(t, harness.WaitTimeout, "a restore point behind the first sync", func() error {
		return harness.Unless(harness.Query[api.RetainedHistory](west, "history", g.dir).Reaches != nil, "the history reaches nowhere")
	})

	east.MustUnused("restore", g.dir, "--at", g.before["a"].Metadata["moment"])
	harness.DemandSame(east, west, g.dir, sceneMoment(g.before))
	if resyncs := west.Lifecycle("resync_started"); len(resyncs) > 0 {
		t.Errorf("the replica needed resyncs: %q", resyncs)
	}
	west.Must("clone", g.dir, "--at", "now", "vms/restored")
	west.DemandCatalogue("vms/restored", sceneMoment(g.before))
}

// TestClonedDirectoryIsLikeAnyOther mirrors a clone, moves it to the other site and back, in order and by force. Its
// source stays as it is.
func TestClonedDirectoryIsLikeAnyOther(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir = "vms/copy"
	east, west := harness.Pair(t)
	g := pastScene().stage(east, "vms/prod", smallScene)
	east.Must(append(g.command, dir)...)
	now := sceneMoment(g.before)
	write := func(at *harness.Site, pattern byte) {
		var err error
		if now, err = harness.Overwrite(t.Context(), at, dir, now, "a", int(pattern)*50_000, harness.Filled(pattern, 70_000)); err != nil {
			t.Fatal(err)
		}
	}
	west.Must("mirror", "add", dir) // before it has an entry of its own
	harness.DemandSame(east, west, dir, now)
	write(east, 11)
	harness.DemandSame(east, west, dir, now)
	west.RecreateCopy(dir)
	harness.DemandSame(east, west, dir, now)

	east.Must("mirror", "demote", dir)
	west.Promote(dir)
	write(west, 12)
	harness.DemandSame(west, east, dir, now)
	west.Must("mirror", "demote", dir)
	east.Promote(dir)
	write(east, 13)
	harness.DemandSame(east, west, dir, now)

	west.Must("mirror", "promote", "--force", dir)
	east.Put(dir+"/a", 0, harness.Filled(14, 70_000))
	write(west, 15)
	east.Must("mirror", "demote", dir)
	east.AwaitState(dir, "split_brain")
	east.Must("mirror", "resync", dir)
	harness.AwaitLevel(t, west, east, dir)
	harness.SameContent(t, west, east, dir+"/a", dir+"/b")
	west.DemandCatalogue(dir, now)
	east.Must("mirror", "verify", dir)

	east.DemandCatalogue(g.dir, g.before)
	east.Must(append(g.command, "vms/again")...)
	east.DemandCatalogue("vms/again", sceneMoment(g.before))
}

// TestDrillAtAReplica starts a replica's copy, writes all over it while replication goes on, and throws it away with
// one command. The replica stays bit-identical, also where both have merged layers meanwhile.
func TestDrillAtAReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const drill = "vms/drill"
	east, west := harness.Pair(t)
	g := scene{command: []string{"clone", ""}, prepare: func(s *harness.Site, dir string) {
		threeSnapshots(s, dir)
		s.Must("mark", dir, "m")
	}}.stage(east, "vms/prod", smallScene, west)
	harness.AwaitLevel(t, east, west, g.dir)
	west.Must("clone", g.dir, "--at", "m", drill)
	if d := harness.Query[[]api.Directory](west, "dir", "list", drill); d[0].DrillSince == 0 {
		t.Errorf("it is not listed as a drill: %+v", d)
	}
	west.DemandCatalogue(drill, g.before)

	// Each side copies the shared layer of the mark into its own. Two that are both shared stay apart.
	changed := func(s *harness.Site, dir string, pattern byte, gone string) harness.Catalogue {
		c, err := harness.Overwrite(t.Context(), s, dir, g.before, "a", 100_000, harness.Filled(pattern, smallScene/2))
		if err != nil {
			t.Fatal(err)
		}
		s.MustUnused("snap", "remove", dir+"/a@"+gone)
		delete(c["a"].Snaps, gone)
		return c
	}
	drilled, now := changed(west, drill, 0xd0, "s1"), changed(east, g.dir, 0xe0, "s2")
	east.Must("mark", g.dir, "m", "--remove")
	west.AwaitLayers(drill, 4)
	west.AwaitLayers(g.dir, 4)
	west.DemandCatalogue(drill, drilled)
	harness.DemandSame(east, west, g.dir, now)

	west.MustUnused("dir", "remove", drill)
	now, err := harness.Overwrite(t.Context(), east, g.dir, now, "a", 0, harness.Filled(0xe1, 5000))
	if err != nil {
		t.Fatal(err)
	}
	harness.DemandSame(east, west, g.dir, now)
	west.AwaitLayers(g.dir, 3)
	west.DemandCatalogue(g.dir, now)
	if left := harness.Query[[]api.Directory](west, "dir", "list"); len(left) != 1 {
		t.Errorf("directories are left: %+v", left)
	}
}
