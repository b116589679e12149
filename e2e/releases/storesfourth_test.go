//go:build medium || long

package releases_test

import (
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// TestStoredByFourthRelease opens what 0.4.0 left when it was killed in mid-work, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredByFourthRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, harness.FourthRelease, demandProven) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, harness.FourthRelease, demandProven) })
	t.Run("disaster", openStoredDisaster)
	t.Run("parcel", openStoredParcel)
}

func openStoredDisaster(t *testing.T) {
	var want struct {
		Moments, Sums map[string]string
		Scratch       string
	}
	folder := harness.FourthRelease.UnpackWith(t, "disaster", &want)
	if len(want.Moments) == 0 || len(want.Sums) == 0 {
		t.Fatalf("expected.json: %+v", want)
	}
	config := storedRepository(t, folder)
	repo := "--backup-repo=attic=" + config

	// The repository is read before the stored sites run, because their schedule removes old moments.
	empty := harness.StartSite(t, "north", repo)
	served := harness.ServeBackups(t, config, "--scratch", filepath.Join(folder, "scratch"))
	if err := (harness.StoredContent{Image: "vms/db/disk0@latest", Sum: want.Scratch}).Check(served); err != nil {
		t.Errorf("the scratch folder: %v", err)
	}
	for moment, sum := range want.Moments {
		restored := "vms/r" + sum[:8]
		empty.Must("backup", "restore", moment, restored, "--repo=attic", "--wait")
		if err := (harness.StoredContent{Image: restored + "/disk0", Sum: sum}).Check(empty); err != nil {
			t.Errorf("the moment %s: %v", moment, err)
		}
	}

	east, west := storedPair(t, folder, repo)
	west.Start()
	awaitSums(west, want.Sums)
	east.Start()
	east.AwaitState("vms/db", api.StateReplaced)
	east.AwaitState("vms/vm", api.StateReplaced)
	if drills := harness.Query[[]api.PlanDrills](east, "drill", "list"); len(drills) != 1 || drills[0].Last == nil {
		t.Errorf("the drill's result is gone: %+v", drills)
	}
	contexts := "XDG_CONFIG_HOME=" + t.TempDir()
	for _, args := range [][]string{
		{"context", "add", "west", "--nats-url", west.URL()},
		{"failback", "vms", "--yes", "--nats-url", east.URL(), "--timeout", harness.WaitTimeout.String()},
	} {
		if r := harness.RunProgram(t, "env", nil, append([]string{contexts, harness.Program}, args...)...); r.Code != 0 {
			t.Fatal(r)
		}
	}
	awaitSums(east, want.Sums)
	if guests := east.Must("guest", "list", "-o", "json"); !harness.Contains(guests, `"vm"`) {
		t.Errorf("the guest's record is gone: %s", guests)
	}
	east.Put("vms/db/disk0", 0, harness.TextBlock("new"))
	harness.Await(t, harness.WaitTimeout, "a new write arrives at west", func() error { return west.Holds("vms/db/disk0", "new") })
}

func openStoredParcel(t *testing.T) {
	const image = "vms/db/disk0"
	var want struct{ Sum string }
	c := harness.StoredNodes(t, harness.FourthRelease.UnpackWith(t, "parcel", &want))
	c.Start(c.Nodes...)
	for _, n := range c.Nodes {
		awaitSums(n, map[string]string{image: want.Sum})
	}
	c.AwaitSynced("vms/db")
	c.Owner(image, c.Nodes...).Put(image, 0, harness.TextBlock("new"))
	for _, n := range c.Nodes {
		harness.Await(t, harness.WaitTimeout, "a new write arrives at "+n.Node(), func() error { return n.Holds(image, "new") })
	}
	demandProven(c.Nodes[0], "vms/db", 3)
}

// awaitSums waits until each image has its SHA-256.
func awaitSums(s *harness.Site, sums map[string]string) {
	s.T.Helper()
	for image, sum := range sums {
		harness.Await(s.T, harness.WaitTimeout, image+" is whole", func() error { return harness.StoredContent{Image: image, Sum: sum}.Check(s) })
	}
}
