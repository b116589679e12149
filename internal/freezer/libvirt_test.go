package freezer

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// fakeVirsh answers as virsh 9.0 does. A domain runs while $T/DOMAIN.disks exists, is frozen while $T/DOMAIN.frozen
// does, and its agent fails with the text of $T/DOMAIN.error.
const fakeVirsh = `#!/bin/sh
cd $T
[ $1 = --quiet ] && shift
case $1 in
list) ls | sed -n 's/\.disks$//p'; echo; exit ;;
domname) echo name-of-$2; exit ;;
domblklist) exec sed 's/^/ vda      /' $2.disks ;;
esac
echo $1:$2 >>calls
while [ $1 = domfsfreeze ] && [ -e $T/$2.slow ]; do sleep 0.02; done
[ -e $2.disks ] || { echo "error: Requested operation is not valid: domain is not running" >&2; exit 1; }
[ -e $2.error ] && { cat $2.error >&2; exit 1; }
if [ $1 = domfsthaw ]; then
	rm $2.frozen 2>/dev/null && echo "Thawed 2 filesystem(s)" || echo "Thawed 0 filesystem(s)"
elif [ -e $2.frozen ]; then
	echo "error: Command guest-fsfreeze-freeze has been disabled: the agent is in frozen state" >&2; exit 1
else
	touch $2.frozen; echo "Froze 2 filesystem(s)"
fi
`

// newLibvirtRig runs the shipped hook. Domain db has disk and a further image, and web has one with a similar name.
func newLibvirtRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	if _, err := exec.LookPath("/bin/bash"); err != nil || runtime.GOOS != "linux" {
		tier.Missing(t, "the hook needs Linux and /bin/bash")
	}
	hook, err := os.ReadFile("../../deploy/freeze.d/50-libvirt")
	r.must(err)
	r.write("hooks/libvirt", string(hook))
	r.write("virsh", fakeVirsh)
	r.write("db.disks", disk+"\n/dev/tidemark/vms/my logs/dísk\n-\n")
	r.write("web.disks", disk+"2\n")
	r.start()
	return r
}

func TestLibvirtHookFreezesEachDomainOnce(t *testing.T) {
	r := newLibvirtRig(t)
	r.freeze(disk, "vms/my logs/dísk").holds()
	r.wantCalls("domfsfreeze:db domfsthaw:db")
	r.freeze(disk, disk+"2").holds()
	if calls := r.read("calls"); strings.Count(calls, ":db") != 4 || strings.Count(calls, ":web") != 2 {
		t.Errorf("the calls are %q", calls)
	}
	r.ask("vms/db/dis").fails("no hook")
}

func TestLibvirtHookNoticesAnEarlyThaw(t *testing.T) {
	r := newLibvirtRig(t)
	for _, gone := range []string{"db.frozen", "db.disks"} { // the guest reboots, or stops
		c := r.freeze(disk)
		r.must(os.Remove(r.path(gone)))
		c.thaw()
		c.fails("does not confirm")
		r.awaitThawed()
	}
}

func TestLibvirtHookThawsOnlyWhatItMayHaveFrozen(t *testing.T) {
	r := newLibvirtRig(t)
	r.write("db.error", "error: argument unsupported: QEMU guest agent is not configured")
	r.ask(disk).fails("domain name-of-db: error: argument unsupported")
	r.awaitThawed()
	r.wantCalls("domfsfreeze:db")

	r.write("db.error", "error: Guest agent is not responding: Guest agent not available for now")
	r.ask(disk).fails("not responding")
	r.awaitText("calls", "domfsthaw:db domfsthaw:db")
	r.must(os.Remove(r.path("db.error")))
	r.awaitThawed()
}

func TestLibvirtHookWaitsForAnotherDirectory(t *testing.T) {
	r := newLibvirtRig(t)
	first, second := r.freeze(disk), r.ask("vms/my logs/dísk")
	r.awaitText("calls", "domfsfreeze:db domfsfreeze:db")
	first.holds()
	select {
	case <-second.frozen:
		second.holds()
	case err := <-second.result:
		t.Fatal(err)
	}
}

func TestLibvirtHookThawsALateFreezeAndTheOthersOnce(t *testing.T) {
	r := newLibvirtRig(t)
	r.write("db.slow", "")
	c := r.ask(disk, disk+"2")
	r.awaitText("calls", "domfsfreeze:db")
	sitetest.Eventually(t, "web is frozen", func() bool {
		marks, _ := filepath.Glob(r.path("state/*/hooks/libvirt/.web.frozen"))
		return len(marks) > 0
	})
	c.thaw()
	c.fails("it was killed")
	r.must(os.Remove(r.path("db.slow")))
	r.awaitThawed()
	calls := r.read("calls")
	if _, err := os.Stat(r.path("db.frozen")); err == nil || strings.Count(calls, "domfsthaw:db") < 2 || strings.Count(calls, "domfsthaw:web") != 1 {
		t.Errorf("db is frozen: %v; the calls are %q", err == nil, calls)
	}
}
