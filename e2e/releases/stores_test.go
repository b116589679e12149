//go:build medium || long

package releases_test

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestStoredByFirstRelease opens what 0.1.0 stored, in testdata/stores: every
// content, role, name and setting is there, and both sites go on with it.
func TestStoredByFirstRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	archives, err := filepath.Glob("../testdata/stores/b62cf7b-*.tar.gz")
	if err != nil || len(archives) < 2 {
		t.Fatalf("%d archives: %v", len(archives), err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".tar.gz"), func(t *testing.T) {
			s := harness.OpenStore(t, archive)
			harness.AwaitLevel(t, s.East, s.West, storedDir)
			harness.AwaitLevel(t, s.West, s.East, "vms/home")
			harness.AwaitLevel(t, s.East, s.West, "vms/torn")
			checkRoles(t, s)
			checkContents(t, s)
			for _, at := range []*harness.Site{s.East, s.West} {
				checkCatalogue(t, at)
			}
			checkSettings(t, s)
			importJournal(t, s)
			goOn(t, s)
			s.East.Terminate()
			s.West.Terminate()
		})
	}
}

// storedDir is the directory of the stores that has most in it.
const storedDir = "vms/prod/db"

func checkRoles(t *testing.T, s *harness.Stored) {
	t.Helper()
	for dir, primary := range map[string]string{storedDir: "east", "vms/home": "west", "vms/torn": "east", "vms/attic": ""} {
		for _, at := range []*harness.Site{s.East, s.West} {
			m := at.Mirror(dir)
			if (m.Role == "master") != (at.Name == primary) || primary != "" && m.Primary != primary {
				t.Errorf("%s at %s is %s of %q, and its primary was %q", dir, at.Name, m.Role, m.Primary, primary)
			}
		}
	}
}

func checkContents(t *testing.T, s *harness.Stored) {
	t.Helper()
	for _, c := range s.Contents {
		for _, at := range []*harness.Site{s.East, s.West} {
			if at.Name != c.Site && !c.Elsewhere() {
				continue
			}
			if err := c.Check(at); err != nil {
				t.Error(err)
			}
		}
	}
}

// storedImage and storedSnapshot are what the command line says of them.
type storedImage struct {
	Name          string
	Names         []string
	Size          uint64
	ObjectSize    uint64 `json:"object_size"`
	Features      []string
	SnapshotLimit int `json:"snapshot_limit"`
}

type storedSnapshot struct {
	Name      string
	Protected bool
	Children  int
}

// checkCatalogue checks what a site says of the images: names, sizes, features, snapshots, metadata.
func checkCatalogue(t *testing.T, at *harness.Site) {
	t.Helper()
	images := map[string]storedImage{}
	for _, i := range harness.Query[[]storedImage](at, "image", "list", "vms") {
		slices.Sort(i.Names)
		images[i.Name] = i
	}
	for _, name := range []string{"vms/home/disk", "vms/attic/disk", "vms/torn/disk", storedDir + "/trial"} {
		if images[name].Size == 0 {
			t.Errorf("%s is missing at %s", name, at.Name)
		}
	}
	logs := images[storedDir+"/logs"]
	if logs.Name == "" {
		logs = images[storedDir+"/protocol"] // either name may stand for it
	}
	if !slices.Equal(logs.Names, []string{"logs", "protocol"}) || logs.Size != 9<<20 || logs.ObjectSize != 1<<20 {
		t.Errorf("the image with two names at %s: %+v", at.Name, logs)
	}
	if got := images[storedDir+"/Prüfung 1"].Features; !slices.Equal(got, []string{"read-only"}) {
		t.Errorf("features at %s: %q", at.Name, got)
	}
	if got := images[storedDir+"/disk0"].SnapshotLimit; got != 14 {
		t.Errorf("the limit of snapshots at %s: %d", at.Name, got)
	}
	snapshots := map[string]storedSnapshot{}
	for _, snapshot := range harness.Query[[]storedSnapshot](at, "snap", "list", storedDir) {
		snapshots[snapshot.Name] = snapshot
	}
	monday := storedDir + "/disk0@monday"
	if diff := cmp.Diff(storedSnapshot{monday, true, 1}, snapshots[monday]); diff != "" {
		t.Errorf("a protected snapshot with a clone at %s (-want +got):\n%s", at.Name, diff)
	}
	for _, name := range []string{storedDir + "/disk0@nightly", storedDir + "/trial@nightly"} {
		if snapshots[name].Name == "" {
			t.Errorf("%s is missing at %s", name, at.Name)
		}
	}
	metadata := map[string]string{}
	for _, m := range harness.Query[[]struct{ Key, Value string }](at, "image", "meta", "list", storedDir+"/disk0") {
		metadata[m.Key] = m.Value
	}
	if _, there := metadata["empty"]; !there || metadata["owner"] != "team Blau" {
		t.Errorf("the metadata at %s: %q", at.Name, metadata)
	}
}

// checkSettings checks the other state that operators and programs had stored.
func checkSettings(t *testing.T, s *harness.Stored) {
	t.Helper()
	for _, at := range []*harness.Site{s.East, s.West} {
		if peers := harness.Query[[]any](at, "mirror", "peer", "list", "vms"); len(peers) != 1 {
			t.Errorf("%d peers at %s, want 1", len(peers), at.Name)
		}
	}
	s.East.Refused(harness.ExitRefused, "busy", "snap", "unprotect", storedDir+"/disk0@monday")
	replica := harness.Query[struct {
		TargetRPO int `json:"target_rpo_seconds"`
		Limit     int
	}](s.West, "mirror", "dirmap", storedDir)
	if replica.TargetRPO != 30 || replica.Limit != 20<<20 {
		t.Errorf("the settings of the replica: %+v", replica)
	}
	placement := harness.Query[struct {
		By       string
		Throttle int `json:"throttle_seconds"`
	}](s.West, "mirror", "placement")
	if placement.By != "size" || placement.Throttle != 1800 {
		t.Errorf("the placement: %+v", placement)
	}
	if len(harness.Query[[]any](s.East, "webhook", "dead", "list")) == 0 {
		t.Error("the dead letters are gone")
	}
	if len(s.East.Lifecycle("demoted")) == 0 {
		t.Error("the notes of what happened are gone")
	}
	if journal := harness.Query[struct{ Errors int }](s.East, "journal", "inspect", storedDir); journal.Errors != 0 {
		t.Errorf("the journal has %d errors", journal.Errors)
	}
}

// importJournal makes a directory of the journal that was exported to text.
func importJournal(t *testing.T, s *harness.Stored) {
	t.Helper()
	const again = "lab/again"
	s.East.Must("dir", "create", again)
	s.East.Must("journal", "import", again, s.Journal)
	for _, c := range s.Contents {
		name, ours := strings.CutPrefix(c.Image, storedDir+"/")
		if !ours || !slices.Contains([]string{"logs", "trial", "Prüfung 1", "disk0@monday", "logs@nightly"}, name) {
			continue // the export is older than the others
		}
		c.Image = again + "/" + name
		if err := c.Check(s.East); err != nil {
			t.Errorf("imported from text: %v", err)
		}
	}
}

// goOn writes to what was stored, at each primary, and promotes what had none.
func goOn(t *testing.T, s *harness.Stored) {
	t.Helper()
	s.West.Must("mirror", "promote", "vms/attic")
	for _, c := range []struct {
		primary, replica *harness.Site
		dir, image       string
	}{
		{s.East, s.West, storedDir, "disk0"},
		{s.West, s.East, "vms/home", "disk"},
		{s.West, s.East, "vms/attic", "disk"},
	} {
		image := c.dir + "/" + c.image
		c.primary.Put(image, 7<<20, bytes.Repeat([]byte{0xe1}, 8192))
		harness.AwaitLevel(t, c.primary, c.replica, c.dir)
		harness.SameContent(t, c.primary, c.replica, image)
	}
}
