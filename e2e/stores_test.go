package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/internal/harness/sitetest"
)

// TestStoredByFirstRelease opens what 0.1.0 stored, in testdata/stores: every
// content, role, name and setting is there, and both sites go on with it.
func TestStoredByFirstRelease(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	archives, err := filepath.Glob("testdata/stores/b62cf7b-*.tar.gz")
	if err != nil || len(archives) < 2 {
		t.Fatalf("%d archives: %v", len(archives), err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".tar.gz"), func(t *testing.T) {
			s := openStore(t, archive)
			awaitLevel(t, s.east, s.west, storedDir)
			awaitLevel(t, s.west, s.east, "vms/home")
			awaitLevel(t, s.east, s.west, "vms/torn")
			s.checkRoles(t)
			s.checkContents(t)
			for _, at := range []*site{s.east, s.west} {
				checkCatalogue(t, at)
			}
			s.checkSettings(t)
			s.importJournal(t)
			s.goOn(t)
			s.east.terminate()
			s.west.terminate()
		})
	}
}

// storedDir is the directory of the stores that has most in it.
const storedDir = "vms/prod/db"

func (s *stored) checkRoles(t *testing.T) {
	t.Helper()
	for dir, primary := range map[string]string{storedDir: "east", "vms/home": "west", "vms/torn": "east", "vms/attic": ""} {
		for _, at := range []*site{s.east, s.west} {
			m := at.mirror(dir)
			if (m.Role == "master") != (at.name == primary) || primary != "" && m.Primary != primary {
				t.Errorf("%s at %s is %s of %q, and its primary was %q", dir, at.name, m.Role, m.Primary, primary)
			}
		}
	}
}

func (s *stored) checkContents(t *testing.T) {
	t.Helper()
	for _, c := range s.contents {
		for _, at := range []*site{s.east, s.west} {
			if at.name != c.site && !c.elsewhere() {
				continue
			}
			if err := c.check(at); err != nil {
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
func checkCatalogue(t *testing.T, at *site) {
	t.Helper()
	images := map[string]storedImage{}
	for _, i := range query[[]storedImage](at, "image", "list", "vms") {
		slices.Sort(i.Names)
		images[i.Name] = i
	}
	for _, name := range []string{"vms/home/disk", "vms/attic/disk", "vms/torn/disk", storedDir + "/trial"} {
		if images[name].Size == 0 {
			t.Errorf("%s is missing at %s", name, at.name)
		}
	}
	logs := images[storedDir+"/logs"]
	if logs.Name == "" {
		logs = images[storedDir+"/protocol"] // either name may stand for it
	}
	if !slices.Equal(logs.Names, []string{"logs", "protocol"}) || logs.Size != 9<<20 || logs.ObjectSize != 1<<20 {
		t.Errorf("the image with two names at %s: %+v", at.name, logs)
	}
	if got := images[storedDir+"/Prüfung 1"].Features; !slices.Equal(got, []string{"read-only"}) {
		t.Errorf("features at %s: %q", at.name, got)
	}
	if got := images[storedDir+"/disk0"].SnapshotLimit; got != 14 {
		t.Errorf("the limit of snapshots at %s: %d", at.name, got)
	}
	snapshots := map[string]storedSnapshot{}
	for _, snapshot := range query[[]storedSnapshot](at, "snap", "list", storedDir) {
		snapshots[snapshot.Name] = snapshot
	}
	monday := storedDir + "/disk0@monday"
	if diff := cmp.Diff(storedSnapshot{monday, true, 1}, snapshots[monday]); diff != "" {
		t.Errorf("a protected snapshot with a clone at %s (-want +got):\n%s", at.name, diff)
	}
	for _, name := range []string{storedDir + "/disk0@nightly", storedDir + "/trial@nightly"} {
		if snapshots[name].Name == "" {
			t.Errorf("%s is missing at %s", name, at.name)
		}
	}
	metadata := map[string]string{}
	for _, m := range query[[]struct{ Key, Value string }](at, "image", "meta", "list", storedDir+"/disk0") {
		metadata[m.Key] = m.Value
	}
	if _, there := metadata["empty"]; !there || metadata["owner"] != "team Blau" {
		t.Errorf("the metadata at %s: %q", at.name, metadata)
	}
}

// checkSettings checks the other state that operators and programs had stored.
func (s *stored) checkSettings(t *testing.T) {
	t.Helper()
	for _, at := range []*site{s.east, s.west} {
		if peers := query[[]any](at, "mirror", "peer", "list", "vms"); len(peers) != 1 {
			t.Errorf("%d peers at %s, want 1", len(peers), at.name)
		}
	}
	s.east.refused(exitRefused, "busy", "snap", "unprotect", storedDir+"/disk0@monday")
	replica := query[struct {
		TargetRPO int `json:"target_rpo_seconds"`
		Limit     int
	}](s.west, "mirror", "dirmap", storedDir)
	if replica.TargetRPO != 30 || replica.Limit != 20<<20 {
		t.Errorf("the settings of the replica: %+v", replica)
	}
	placement := query[struct {
		By       string
		Throttle int `json:"throttle_seconds"`
	}](s.west, "mirror", "placement")
	if placement.By != "size" || placement.Throttle != 1800 {
		t.Errorf("the placement: %+v", placement)
	}
	if len(query[[]any](s.east, "webhook", "dead", "list")) == 0 {
		t.Error("the dead letters are gone")
	}
	if len(s.east.lifecycle("demoted")) == 0 {
		t.Error("the notes of what happened are gone")
	}
	if journal := query[struct{ Errors int }](s.east, "journal", "inspect", storedDir); journal.Errors != 0 {
		t.Errorf("the journal has %d errors", journal.Errors)
	}
}

// importJournal makes a directory of the journal that was exported to text.
func (s *stored) importJournal(t *testing.T) {
	t.Helper()
	const again = "lab/again"
	s.east.must("dir", "create", again)
	s.east.must("journal", "import", again, s.journal)
	for _, c := range s.contents {
		name, ours := strings.CutPrefix(c.image, storedDir+"/")
		if !ours || !slices.Contains([]string{"logs", "trial", "Prüfung 1", "disk0@monday", "logs@nightly"}, name) {
			continue // the export is older than the others
		}
		c.image = again + "/" + name
		if err := c.check(s.east); err != nil {
			t.Errorf("imported from text: %v", err)
		}
	}
}

// goOn writes to what was stored, at each primary, and promotes what had none.
func (s *stored) goOn(t *testing.T) {
	t.Helper()
	s.west.must("mirror", "promote", "vms/attic")
	for _, c := range []struct {
		primary, replica *site
		dir, image       string
	}{
		{s.east, s.west, storedDir, "disk0"},
		{s.west, s.east, "vms/home", "disk"},
		{s.west, s.east, "vms/attic", "disk"},
	} {
		image := c.dir + "/" + c.image
		c.primary.put(image, 7<<20, bytes.Repeat([]byte{0xe1}, 8192))
		awaitLevel(t, c.primary, c.replica, c.dir)
		sameContent(t, c.primary, c.replica, image)
	}
}

// put writes to an image, and flushes.
func (s *site) put(image string, offset uint64, data []byte) {
	s.t.Helper()
	conn := s.dial(image)
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	if err := errors.Join(conn.WriteAt(ctx, data, offset, true), conn.Close(ctx)); err != nil {
		s.t.Fatalf("write to %s at %s: %v", image, s.name, err)
	}
	s.noteWrite(image, offset, data)
}
