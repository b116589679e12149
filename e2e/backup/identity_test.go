//go:build medium || long

package backup_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// backups runs the script of docs/reference/backups.md in one folder.
type backups struct {
	t           *testing.T
	primary     *harness.Site
	dir, script string
}

func newBackups(t *testing.T, primary, readAt *harness.Site) backups {
	t.Helper()
	harness.Need(t, "qemu-img", "qemu-io", "nbdinfo")
	primary.CreateImage("vms/db/disk0", "1MiB")
	primary.CreateImage("vms/db/disk1", "1MiB")
	return backups{t, primary, t.TempDir(), backupScript(t, primary, readAt)}
}

// saves demands a backup of what the primary holds now.
func (b backups) saves(tonight, last string) {
	b.t.Helper()
	harness.RunTool(b.t, b.dir, "sh", "-c", b.script, "backup.sh", tonight, last)
	harness.RunTool(b.t, b.dir, "qemu-img", "compare", "-f", "qcow2", "-F", "raw", "disk0."+tonight+".qcow2", b.primary.URI("vms/db/disk0"))
}

// fails demands a failure, and cleans up as the manual says.
func (b backups) fails(why, tonight, last string) {
	b.t.Helper()
	if _, err := harness.TryTool(b.t, b.dir, "env", "WAIT=0", "sh", "-c", b.script, "backup.sh", tonight, last); err == nil {
		b.t.Fatalf("the backup succeeded, although %s", why)
	}
	b.primary.Run("snap", "remove", "vms/db@"+tonight)
}

func TestBackupAtADelayedReplicaTakesNoOlderSnapshot(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.Pair(t)
	b := newBackups(t, east, west)
	west.Must("mirror", "add", "vms/db")
	east.Must("snap", "create", "vms/db@mon") // of a run that failed
	harness.AwaitLevel(t, east, west, "vms/db")
	west.Must("mirror", "pause", "vms/db")
	west.AwaitState("vms/db", "stopped")
	east.Must("snap", "remove", "vms/db@mon")
	east.QemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	b.fails("the replica has only an older snapshot of that name", "mon", "")

	west.Must("mirror", "set", "vms/db", "--delay", "1s")
	west.Must("mirror", "resume", "vms/db")
	b.saves("mon", "")
	east.QemuIO(t, "vms/db/disk0", "write -P 2 8k 4k")
	b.saves("tue", "mon")
}

func TestBackupIncrementIsTiedToItsBase(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	b := newBackups(t, s, s)
	b.saves("mon", "")
	b.saves("tue", "mon")
	s.QemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	s.Must("snap", "remove", "vms/db@tue")
	s.Must("snap", "create", "vms/db@tue")
	b.fails("its base was taken again", "wed", "tue")
	b.fails("its name is in use", "mon", "")

	if err := os.Remove(filepath.Join(b.dir, "mon.json")); err != nil {
		t.Fatal(err)
	}
	b.saves("mon", "")
	harness.RunTool(t, b.dir, "qemu-io", "-r", "-c", "read -P 0 0 4k", "disk0.tue.qcow2") // it still stands on the first mon
}

// Users have installed the script that the manual of release 0.2.0 gave them, and keep its files.
func TestBackupsOfTheEarlierScriptStayWhole(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	b := newBackups(t, s, s)
	text, err := os.ReadFile("../testdata/backup-0.2.0.sh")
	if err != nil {
		t.Fatal(err)
	}
	earlier := b
	earlier.script = harness.ScriptAt(strings.ReplaceAll(string(text), "nbd://127.0.0.1:10809/vms/db/$image@$new", s.URI("vms/db/$image@$new")), s)
	s.QemuIO(t, "vms/db/disk0", "write -P 1 0 4k")
	earlier.saves("mon", "")
	s.QemuIO(t, "vms/db/disk0", "write -P 2 64k 4k")
	earlier.saves("tue", "mon")
	s.QemuIO(t, "vms/db/disk0", "write -P 3 0 128k")
	b.fails("the earlier chain stands on a file of that name", "mon", "")
	b.fails("its base is known only by name", "wed", "tue")
	b.saves("wed", "")
	b.saves("thu", "wed")
	harness.RunTool(t, b.dir, "qemu-io", "-r", "-c", "read -P 1 0 4k", "-c", "read -P 2 64k 4k", "disk0.tue.qcow2")
}

func TestUUIDStandsForAName(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "qemu-img", "qemu-io", "nbdinfo")
	type identified struct{ UUID, Name string }
	east, west := harness.Pair(t)
	east.CreateImage("vms/db/a", "1MiB")
	id := harness.Query[identified](east, "image", "info", "vms/db/a").UUID
	image := "vms/db/" + id
	base := harness.Query[[]identified](east, "snap", "create", image+"@base")[0].UUID
	gateway := harness.StartGateway(t, []string{east.URL()}).Exports()
	gateway.QemuIO(t, image, "write 8k 4k")
	east.Must("snap", "rename", image+"@"+base, "renamed")
	east.Must("image", "rename", image, "b")
	next := harness.Query[[]identified](east, "snap", "create", image+"@base")[0].UUID
	east.Refused(4, "exists", "snap", "create", image+"@"+base)
	east.Refused(4, "exists", "image", "create", image, "--size", "1MiB")
	west.Must("mirror", "add", "vms/db")
	harness.AwaitLevel(t, east, west, "vms/db")
	for _, s := range []*harness.Site{east, west, gateway} {
		for _, since := range []string{base, "renamed"} {
			if got := dirty(t, s, image+"@"+next, since); !slices.Equal(got, []byteRange{{8 << 10, 4096}}) {
				t.Errorf("since %s at %s: %v", since, s.Name, got)
			}
		}
	}

	east.Terminate()
	east.Start()
	for _, verb := range []string{"protect", "unprotect"} {
		if got := harness.Query[identified](east, "snap", verb, image+"@"+base); got != (identified{base, "vms/db/b@renamed"}) {
			t.Errorf("%s: %+v", verb, got)
		}
	}
	east.CreateImage("vms/db/gone", "1MiB")
	gone := "vms/db/" + harness.Query[identified](east, "image", "info", "vms/db/gone").UUID
	east.Must("image", "link", gone, "too")
	east.Refused(2, "usage", "image", "remove", gone)
	east.Must("image", "remove", "vms/db/too")
	east.MustUnused("image", "remove", gone)
	east.CreateImage("vms/db/gone", "1MiB")
	east.Refused(3, "not_found", "image", "info", gone)
}
