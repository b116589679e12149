//go:build medium || long

package releases_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// TestStoredByThirdRelease opens what 0.3.0 left when it was killed in mid-work, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredByThirdRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, harness.ThirdRelease, demandProven) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, harness.ThirdRelease, demandProven) })
	t.Run("protected", openStoredProtection)
}

// demandProven checks that all of a directory's data has its stored checksums, and passes them.
func demandProven(s *harness.Site, directory string, copies int) {
	s.T.Helper()
	if before := scrubStatus(s, directory); before.UnprovenBytes != 0 || before.ProvenBytes == 0 {
		s.T.Errorf("%s at %s before a scrub: %+v", directory, s.Name, before)
	}
	scrubWithoutFindings(s, directory, copies)
}

// storedRepository writes the file that describes the repository of an unpacked archive, and returns its path.
func storedRepository(t *testing.T, folder string) string {
	t.Helper()
	config := filepath.Join(folder, "repo.yaml")
	if err := os.WriteFile(config, []byte("url: file://"+filepath.Join(folder, "repo")+"\npassword: a toy\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return config
}

func openStoredProtection(t *testing.T) {
	const dir = "vms/db"
	folder, want := harness.ThirdRelease.Unpack(t, "protected")
	config := storedRepository(t, folder)
	east, west := storedPair(t, folder, "--backup-repo=attic="+config)
	empty := harness.NewSite(t, "north", "--backup-repo=attic="+config)
	east.SpoilStored(harness.Filled(1, 2*harness.StoredBlock)) // only the stored checksums can tell
	sites := map[string]*harness.Site{"east": east, "west": west, "north": empty}
	for _, s := range sites {
		s.Launch()
	}
	for _, s := range sites {
		s.AwaitReady(t)
	}
	harness.AwaitLevel(t, east, west, dir)
	for _, name := range []string{"east", "west"} {
		want.Blocks = append(want.Blocks, [3]any{name, dir + "/load", float64(want.Acknowledged)})
	}
	awaitContents(t, want, sites)
	harness.Await(t, harness.WaitTimeout, "east reports the repair", func() error {
		return harness.Unless(len(east.Lifecycle("blocks_repaired")) > 0, "there is no such event")
	})

	if scrubStatus(east, dir).Last == nil {
		t.Error("the record of the scrub is gone")
	}
	if removed := harness.Query[[]any](east, "dir", "list", "churn"); len(removed) > 0 {
		t.Errorf("%d directories are back that were removed before a compaction", len(removed))
	}
	for directory, name := range map[string]string{dir: "yearly", "vms/tree/new": "monthly"} {
		all := harness.Query[[]api.Schedule](east, "schedule", "list", directory)
		if !slices.ContainsFunc(all, func(s api.Schedule) bool { return s.Name == name }) {
			t.Errorf("%s has lost its schedule %s: %+v", directory, name, all)
		}
	}
	west.Must("clone", dir, "--at", "kept", "vms/rescue")
	if err := (harness.StoredContent{Image: "vms/rescue/gone", Sum: want.Gone}).Check(west); err != nil {
		t.Errorf("the vault's point: %v", err)
	}
	useStoredBackups(t, east, empty, want.Backups)
}

// useStoredBackups restores each backup at an empty site. The primary then adds one, and removes the oldest.
func useStoredBackups(t *testing.T, primary, empty *harness.Site, backups map[string]string) {
	t.Helper()
	const repo = "--repo=attic"
	ids := slices.Sorted(maps.Keys(backups)) // an id begins with its time
	if len(ids) != 2 {
		t.Fatalf("the archive names the backups %v", ids)
	}
	for _, id := range ids {
		restored := "vms/r" + backups[id][:8]
		empty.Must("backup", "restore", id, restored, repo, "--wait")
		if err := (harness.StoredContent{Image: restored + "/disk0", Sum: backups[id]}).Check(empty); err != nil {
			t.Errorf("the backup %s: %v", id, err)
		}
		if owner := empty.Must("image", "meta", "get", restored+"/disk0", "owner"); owner != "sales\n" {
			t.Errorf("the metadata of the backup %s: %q", id, owner)
		}
	}
	whenIdle[api.Backup](primary, "backup", "create", "vms/db", repo, "--wait")
	primary.Must("backup", "remove", ids[0], repo)
	primary.Must("backup", "verify", repo)
}
