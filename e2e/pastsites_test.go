package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// pastScene is a directory with a moment that its command, which lacks the new name, clones.
func pastScene() scene {
	return scene{prepare: spoiledSinceMoment, command: []string{"clone", "", "--at"}}
}

// TestFirstSyncBringsRestorePoints lets a replica come when a directory has a past. Marks can be cloned there, and it
// follows a restore to a moment from before it came.
func TestFirstSyncBringsRestorePoints(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	g := pastScene().stage(east, "vms/prod", smallScene)
	east.must("mark", g.dir, "spoiled")
	east.put(g.dir+"/a", 0, filled(5, 100_000))
	now := east.catalogue(g.dir)
	west.must("mirror", "add", g.dir)
	demandSame(east, west, g.dir, now)
	west.must("clone", g.dir, "--at", "spoiled", "vms/drill")
	west.demandCatalogue("vms/drill", g.before)
	await(t, waitTimeout, "a restore point behind the first sync", func() error {
		return unless(query[api.RetainedHistory](west, "history", g.dir).Reaches != nil, "the history reaches nowhere")
	})

	east.mustUnused("restore", g.dir, "--at", g.before["a"].Metadata["moment"])
	demandSame(east, west, g.dir, sceneMoment(g.before))
	if resyncs := west.lifecycle("resync_started"); len(resyncs) > 0 {
		t.Errorf("the replica needed resyncs: %q", resyncs)
	}
	west.must("clone", g.dir, "--at", "now", "vms/restored")
	west.demandCatalogue("vms/restored", sceneMoment(g.before))
}

// TestClonedDirectoryIsLikeAnyOther mirrors a clone, moves it to the other site and back, in order and by force. Its
// source stays as it is.
func TestClonedDirectoryIsLikeAnyOther(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir = "vms/copy"
	east, west := pair(t)
	g := pastScene().stage(east, "vms/prod", smallScene)
	east.must(append(g.command, dir)...)
	now := sceneMoment(g.before)
	write := func(at *site, pattern byte) {
		var err error
		if now, err = overwrite(t.Context(), at, dir, now, "a", int(pattern)*50_000, filled(pattern, 70_000)); err != nil {
			t.Fatal(err)
		}
	}
	west.must("mirror", "add", dir) // before it has an entry of its own
	demandSame(east, west, dir, now)
	write(east, 11)
	demandSame(east, west, dir, now)
	west.recreateCopy(dir)
	demandSame(east, west, dir, now)

	east.must("mirror", "demote", dir)
	west.promote(dir)
	write(west, 12)
	demandSame(west, east, dir, now)
	west.must("mirror", "demote", dir)
	east.promote(dir)
	write(east, 13)
	demandSame(east, west, dir, now)

	west.must("mirror", "promote", "--force", dir)
	east.put(dir+"/a", 0, filled(14, 70_000))
	write(west, 15)
	east.must("mirror", "demote", dir)
	east.awaitState(dir, "split_brain")
	east.must("mirror", "resync", dir)
	awaitLevel(t, west, east, dir)
	sameContent(t, west, east, dir+"/a", dir+"/b")
	west.demandCatalogue(dir, now)
	east.must("mirror", "verify", dir)

	east.demandCatalogue(g.dir, g.before)
	east.must(append(g.command, "vms/again")...)
	east.demandCatalogue("vms/again", sceneMoment(g.before))
}

// TestDrillAtAReplica starts a replica's copy, writes all over it while replication goes on, and throws it away with
// one command. The replica stays bit-identical, also where both have merged layers meanwhile.
func TestDrillAtAReplica(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const drill = "vms/drill"
	east, west := pair(t)
	g := scene{command: []string{"clone", ""}, prepare: func(s *site, dir string) {
		threeSnapshots(s, dir)
		s.must("mark", dir, "m")
	}}.stage(east, "vms/prod", smallScene, west)
	awaitLevel(t, east, west, g.dir)
	west.must("clone", g.dir, "--at", "m", drill)
	if d := query[[]api.Directory](west, "dir", "list", drill); d[0].DrillSince == 0 {
		t.Errorf("it is not listed as a drill: %+v", d)
	}
	west.demandCatalogue(drill, g.before)

	// Each side copies the shared layer of the mark into its own. Two that are both shared stay apart.
	changed := func(s *site, dir string, pattern byte, gone string) catalogue {
		c, err := overwrite(t.Context(), s, dir, g.before, "a", 100_000, filled(pattern, smallScene/2))
		if err != nil {
			t.Fatal(err)
		}
		s.mustUnused("snap", "remove", dir+"/a@"+gone)
		delete(c["a"].Snaps, gone)
		return c
	}
	drilled, now := changed(west, drill, 0xd0, "s1"), changed(east, g.dir, 0xe0, "s2")
	east.must("mark", g.dir, "m", "--remove")
	west.awaitLayers(drill, 4)
	west.awaitLayers(g.dir, 4)
	west.demandCatalogue(drill, drilled)
	demandSame(east, west, g.dir, now)

	west.mustUnused("dir", "remove", drill)
	now, err := overwrite(t.Context(), east, g.dir, now, "a", 0, filled(0xe1, 5000))
	if err != nil {
		t.Fatal(err)
	}
	demandSame(east, west, g.dir, now)
	west.awaitLayers(g.dir, 3)
	west.demandCatalogue(g.dir, now)
	if left := query[[]api.Directory](west, "dir", "list"); len(left) != 1 {
		t.Errorf("directories are left: %+v", left)
	}
}

// TestJobsBesideReleasedVersion: what an older site would stop at is refused while that site follows, and an older
// site that comes when it is too late is told so.
func TestJobsBesideReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := newSite(t, "east"), newSite(t, "west")
	west.binary = firstRelease.program(t)
	east.launch()
	west.start()
	east.awaitReady(t)
	peers(t, "vms", east, west)
	g := scene{command: []string{"flatten", "/c"}, prepare: func(s *site, dir string) {
		threeSnapshots(s, dir)
		writtenClone(s, dir)
	}}.stage(east, "vms/prod", smallScene, west)
	for _, command := range [][]string{
		{"commit", g.dir + "/a", "--top", "s2", "--delete"},
		{"commit", g.dir + "/c", "--active"},
		{"mark", g.dir, "m"},
		{"history", "set", g.dir, "--keep", "1h"},
		{"restore", g.dir, "--at", "now"},
	} {
		if e := east.refused(exitRefused, "busy", command...); !contains(e.Message, "west") {
			t.Errorf("%q does not name the site: %s", command, e.Message)
		}
	}
	east.must(g.command...)
	demandSame(east, west, g.dir, flattenImage("", "c").effect(g.before))

	late := pastScene().stage(east, "vms/late", smallScene)
	west.must("mirror", "add", late.dir)
	await(t, waitTimeout, "the older site is told why it gets no copy", func() error {
		m, err := west.mirrorNow(late.dir)
		return unless(err == nil && contains(m.Error, "update it"), "it is %s: %s, %v", m.State, m.Error, err)
	})

	west.terminate()
	west.binary = ""
	west.start()
	demandSame(east, west, late.dir, late.before)
	east.mustUnless("the other site has not said what it reads", "mark", g.dir, "m")
}
