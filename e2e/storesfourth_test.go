package e2e_test

import (
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// TestStoredByFourthRelease opens what 0.4.0 left when it was killed in mid-work, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredByFourthRelease(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, fourthRelease, (*site).demandProven) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, fourthRelease, (*site).demandProven) })
	t.Run("disaster", openStoredDisaster)
	t.Run("parcel", openStoredParcel)
}

func openStoredDisaster(t *testing.T) {
	var want struct {
		Moments, Sums map[string]string
		Scratch       string
	}
	folder := fourthRelease.unpackWith(t, "disaster", &want)
	if len(want.Moments) == 0 || len(want.Sums) == 0 {
		t.Fatalf("expected.json: %+v", want)
	}
	config := storedRepository(t, folder)
	repo := "--backup-repo=attic=" + config

	// The repository is read before the stored sites run, because their schedule removes old moments.
	empty := startSite(t, "north", repo)
	served := serveBackups(t, config, "--scratch", filepath.Join(folder, "scratch"))
	if err := (storedContent{image: "vms/db/disk0@latest", sum: want.Scratch}).check(served); err != nil {
		t.Errorf("the scratch folder: %v", err)
	}
	for moment, sum := range want.Moments {
		restored := "vms/r" + sum[:8]
		empty.must("backup", "restore", moment, restored, "--repo=attic", "--wait")
		if err := (storedContent{image: restored + "/disk0", sum: sum}).check(empty); err != nil {
			t.Errorf("the moment %s: %v", moment, err)
		}
	}

	east, west := storedPair(t, folder, repo)
	west.start()
	west.awaitSums(want.Sums)
	east.start()
	east.awaitState("vms/db", api.StateReplaced)
	east.awaitState("vms/vm", api.StateReplaced)
	if drills := query[[]api.PlanDrills](east, "drill", "list"); len(drills) != 1 || drills[0].Last == nil {
		t.Errorf("the drill's result is gone: %+v", drills)
	}
	contexts := "XDG_CONFIG_HOME=" + t.TempDir()
	for _, args := range [][]string{
		{"context", "add", "west", "--nats-url", west.url()},
		{"failback", "vms", "--yes", "--nats-url", east.url(), "--timeout", waitTimeout.String()},
	} {
		if r := runProgram(t, "env", nil, append([]string{contexts, tidemark}, args...)...); r.code != 0 {
			t.Fatal(r)
		}
	}
	east.awaitSums(want.Sums)
	if guests := east.must("guest", "list", "-o", "json"); !contains(guests, `"vm"`) {
		t.Errorf("the guest's record is gone: %s", guests)
	}
	east.put("vms/db/disk0", 0, textBlock("new"))
	await(t, waitTimeout, "a new write arrives at west", func() error { return west.holds("vms/db/disk0", "new") })
}

func openStoredParcel(t *testing.T) {
	const image = "vms/db/disk0"
	var want struct{ Sum string }
	c := storedNodes(t, fourthRelease.unpackWith(t, "parcel", &want))
	c.start(c.nodes...)
	for _, n := range c.nodes {
		n.awaitSums(map[string]string{image: want.Sum})
	}
	c.awaitSynced("vms/db")
	c.owner(image, c.nodes...).put(image, 0, textBlock("new"))
	for _, n := range c.nodes {
		await(t, waitTimeout, "a new write arrives at "+n.node(), func() error { return n.holds(image, "new") })
	}
	c.nodes[0].demandProven("vms/db", 3)
}

// awaitSums waits until each image has its SHA-256.
func (s *site) awaitSums(sums map[string]string) {
	s.t.Helper()
	for image, sum := range sums {
		await(s.t, waitTimeout, image+" is whole", func() error { return storedContent{image: image, sum: sum}.check(s) })
	}
}
