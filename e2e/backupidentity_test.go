package e2e_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// backups runs the script of docs/reference/backups.md in one folder.
type backups struct {
	t           *testing.T
	primary     *site
	dir, script string
}

func newBackups(t *testing.T, primary, readAt *site) backups {
	t.Helper()
	need(t, "qemu-img", "qemu-io", "nbdinfo")
	primary.createImage("vms/db/disk0", "1MiB")
	primary.createImage("vms/db/disk1", "1MiB")
	return backups{t, primary, t.TempDir(), backupScript(t, primary, readAt)}
}

// saves demands a backup of what the primary holds now.
func (b backups) saves(tonight, last string) {
	b.t.Helper()
	runTool(b.t, b.dir, "sh", "-c", b.script, "backup.sh", tonight, last)
	runTool(b.t, b.dir, "qemu-img", "compare", "-f", "qcow2", "-F", "raw", "disk0."+tonight+".qcow2", b.primary.uri("vms/db/disk0"))
}

// fails demands a failure, and cleans up as the manual says.
func (b backups) fails(why, tonight, last string) {
	b.t.Helper()
	if _, err := tryTool(b.t, b.dir, "env", "WAIT=0", "sh", "-c", b.script, "backup.sh", tonight, last); err == nil {
		b.t.Fatalf("the backup succeeded, although %s", why)
	}
	b.primary.run("snap", "remove", "vms/db@"+tonight)
}

func TestBackupAtADelayedReplicaTakesNoOlderSnapshot(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west := pair(t)
	b := newBackups(t, east, west)
	west.must("mirror", "add", "vms/db")
	east.must("snap", "create", "vms/db@mon") // of a run that failed
	awaitLevel(t, east, west, "vms/db")
	west.must("mirror", "pause", "vms/db")
	west.awaitState("vms/db", "stopped")
	east.must("snap", "remove", "vms/db@mon")
	east.qemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	b.fails("the replica has only an older snapshot of that name", "mon", "")

	west.must("mirror", "set", "vms/db", "--delay", "1s")
	west.must("mirror", "resume", "vms/db")
	b.saves("mon", "")
	east.qemuIO(t, "vms/db/disk0", "write -P 2 8k 4k")
	b.saves("tue", "mon")
}

func TestBackupIncrementIsTiedToItsBase(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s := startSite(t, "east")
	b := newBackups(t, s, s)
	b.saves("mon", "")
	b.saves("tue", "mon")
	s.qemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	s.must("snap", "remove", "vms/db@tue")
	s.must("snap", "create", "vms/db@tue")
	b.fails("its base was taken again", "wed", "tue")
	b.fails("its name is in use", "mon", "")

	if err := os.Remove(filepath.Join(b.dir, "mon.json")); err != nil {
		t.Fatal(err)
	}
	b.saves("mon", "")
	runTool(t, b.dir, "qemu-io", "-r", "-c", "read -P 0 0 4k", "disk0.tue.qcow2") // it still stands on the first mon
}

// Users have installed the script that the manual of release 0.2.0 gave them, and keep its files.
func TestBackupsOfTheEarlierScriptStayWhole(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s := startSite(t, "east")
	b := newBackups(t, s, s)
	text, err := os.ReadFile("testdata/backup-0.2.0.sh")
	if err != nil {
		t.Fatal(err)
	}
	earlier := b
	earlier.script = scriptAt(strings.ReplaceAll(string(text), "nbd://127.0.0.1:10809/vms/db/$image@$new", s.uri("vms/db/$image@$new")), s)
	s.qemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	earlier.saves("mon", "")
	s.qemuIO(t, "vms/db/disk0", "write -P 2 64k 4k")
	earlier.saves("tue", "mon")
	s.qemuIO(t, "vms/db/disk0", "write -P 3 0 128k")
	b.fails("the earlier chain stands on a file of that name", "mon", "")
	b.fails("its base is known only by name", "wed", "tue")
	b.saves("wed", "")
	b.saves("thu", "wed")
	runTool(t, b.dir, "qemu-io", "-r", "-c", "read -P 1 0 4k", "-c", "read -P 2 64k 4k", "disk0.tue.qcow2")
}

func TestUUIDStandsForAName(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "qemu-img", "qemu-io", "nbdinfo")
	type identified struct{ UUID, Name string }
	east, west := pair(t)
	east.createImage("vms/db/a", "1MiB")
	id := query[identified](east, "image", "info", "vms/db/a").UUID
	image := "vms/db/" + id
	base := query[[]identified](east, "snap", "create", image+"@base")[0].UUID
	gateway := startGateway(t, []string{east.url()}).exports()
	gateway.qemuIO(t, image, "write 8k 4k")
	east.must("snap", "rename", image+"@"+base, "renamed")
	east.must("image", "rename", image, "b")
	next := query[[]identified](east, "snap", "create", image+"@base")[0].UUID
	east.refused(4, "exists", "snap", "create", image+"@"+base)
	east.refused(4, "exists", "image", "create", image, "--size", "1MiB")
	west.must("mirror", "add", "vms/db")
	awaitLevel(t, east, west, "vms/db")
	for _, s := range []*site{east, west, gateway} {
		for _, since := range []string{base, "renamed"} {
			if got := s.dirty(t, image+"@"+next, since); !slices.Equal(got, []byteRange{{8 << 10, 4096}}) {
				t.Errorf("since %s at %s: %v", since, s.name, got)
			}
		}
	}

	east.terminate()
	east.start()
	for _, verb := range []string{"protect", "unprotect"} {
		if got := query[identified](east, "snap", verb, image+"@"+base); got != (identified{base, "vms/db/b@renamed"}) {
			t.Errorf("%s: %+v", verb, got)
		}
	}
	east.createImage("vms/db/gone", "1MiB")
	gone := "vms/db/" + query[identified](east, "image", "info", "vms/db/gone").UUID
	east.must("image", "link", gone, "too")
	east.refused(2, "usage", "image", "remove", gone)
	east.must("image", "remove", "vms/db/too")
	east.mustUnused("image", "remove", gone)
	east.createImage("vms/db/gone", "1MiB")
	east.refused(3, "not_found", "image", "info", gone)
}
