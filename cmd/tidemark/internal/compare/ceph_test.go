package compare

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestFindCephSaysWhatIsMissing(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	for _, c := range []struct{ reason, install string }{
		{"ceph-mon is not installed", "ceph-mon"},
		{"ceph is not installed", "ceph"},
		{"rbd is not installed", "rbd"},
		{"ceph-osd is not installed", "ceph-osd"},
		{"fio has no rbd engine", "fio"},
	} {
		if ceph, missing := FindCeph(t.Context()); ceph != nil || len(missing) != 1 || missing[0].Reason != c.reason {
			t.Errorf("found %v, missing %v, want %q", ceph, missing, c.reason)
		}
		if err := os.WriteFile(filepath.Join(dir, c.install), []byte("#!/bin/sh\necho version 1\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if ceph, missing := FindCeph(t.Context()); missing != nil || ceph.Version != "version 1" {
		t.Errorf("found %v, missing %v", ceph, missing)
	}
}

func TestCephKnowsNoOtherCluster(t *testing.T) {
	got := IsolateCeph([]string{"CEPH_CONF=/real.conf", "PATH=/bin", "CEPH_ARGS=--cluster real", "CEPH_KEYRING=/key", "RBD_FORCE_ALLOW_V1=1"})
	if want := []string{"PATH=/bin", "CEPH_CONF=ceph.conf"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestCephGetsTheSameJob(t *testing.T) {
	job := Loads()[0].switches(1<<20, time.Second)
	args, folder := aim(Server{CephFolder: "/c"}, job)
	if got, want := strings.Join(args, " "), strings.Replace(strings.Join(job, " "), nbdEngine, RBDSwitches, 1); got != want || folder != "/c" {
		t.Errorf("in %s: %s, want %s", folder, got, want)
	}
}

func TestOnlyCleanGroupsAndRunningOSDsCount(t *testing.T) {
	clean, err := CleanGroups([]byte(`{"pgs": [{"currently": "Started/Primary/Active/Clean"},
{"currently": "Started/ReplicaActive/RepNotRecovering"},
{"currently": "Started/Primary/Peering/GetInfo", "history": [{"state": "Started/Primary/Active/Clean"}]}]}`))
	if clean != 1 || err != nil {
		t.Errorf("%d groups are clean: %v", clean, err)
	}
	if running, err := RunningOSDs([]byte(`{"num_osds": 3, "num_up_osds": 2, "num_in_osds": 3}`)); running != 2 || err != nil {
		t.Errorf("%d OSDs run: %v", running, err)
	}
}
