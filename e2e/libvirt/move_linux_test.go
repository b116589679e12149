//go:build medium || long

package libvirt_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
)

const libvirtImages = "/var/lib/libvirt/images"

// movingGuest is a domain without an operating system. The test writes numbered blocks to its disks.
type movingGuest struct {
	*libvirtHost
	site    *harness.Site
	domain  libvirtDomain
	written int
}

func newMovingGuest(h *libvirtHost, s *harness.Site, d libvirtDomain) *movingGuest {
	h.t.Helper()
	h.define(d)
	h.virsh("start", d.name)
	g := &movingGuest{libvirtHost: h, site: s, domain: d}
	g.writeNext()
	return g
}

func (g *movingGuest) protect(flags ...string) []string {
	return append([]string{"guest", "protect", g.domain.name, "vms/" + g.domain.name}, flags...)
}

func (g *movingGuest) release(flags ...string) []string {
	return append([]string{"guest", "release", g.domain.name, "--to", libvirtImages}, flags...)
}

func (g *movingGuest) state() string { return g.virsh("domstate", g.domain.name) }

func (g *movingGuest) writeNext() {
	g.t.Helper()
	for disk := range g.domain.disks {
		g.qemuIO(g.domain.name, disk, fmt.Sprintf("write -f -P %d %d 4k", 1+disk, g.written<<12))
	}
	g.written++
}

// wantEveryWrite reads what the running domain sees, and then writes more.
func (g *movingGuest) wantEveryWrite() {
	g.t.Helper()
	for disk := range g.domain.disks {
		g.qemuIO(g.domain.name, disk, fmt.Sprintf("read -P %d 0 %d", 1+disk, g.written<<12))
	}
	g.check(harness.Unless(g.state() == "running", "the guest does not run"))
	g.writeNext()
}

// restart shows that the definition names the disks with every write.
func (g *movingGuest) restart() {
	g.t.Helper()
	if g.state() != "shut off" {
		g.virsh("destroy", g.domain.name)
	}
	g.virsh("start", g.domain.name)
	g.wantEveryWrite()
}

func (g *movingGuest) wantDisksIn(place string) {
	g.t.Helper()
	list := g.virsh("domblklist", g.domain.name)
	g.check(harness.Unless(strings.Count(list, " "+place) == g.domain.disks, "not all disks are in %s:\n%s", place, list))
}

func (g *movingGuest) wantRefusal(text string, args ...string) {
	g.t.Helper()
	r := g.run(g.site, args...)
	g.check(harness.Unless(r.Code != 0 && harness.Contains(r.Stderr, text), "want a refusal with %q: %s", text, r))
}

// launchSlowly returns once a command has begun a copy that takes hours.
func (g *movingGuest) launchSlowly(args []string) *harness.Process {
	g.t.Helper()
	before := len(harness.TextOf(g.path("commands.log")))
	p := g.launch(g.site, append(args, "--bandwidth", "1KiB")...)
	harness.Await(g.t, harness.WaitTimeout, "the copy begins", func() error {
		return harness.Unless(harness.Contains(harness.TextOf(p.Log)[before:], "copying "), "%s", p.LastWords())
	})
	return p
}

func TestLibvirtMovesDisksInAndOut(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east, west := harness.Pair(t)
	h := startLibvirtHost(t, "hv1", east)
	g := newMovingGuest(h, east, libvirtDomain{name: "wéb", disks: 1})
	g.virsh("snapshot-create-as", "wéb", "top", "--disk-only", "--no-metadata") // a backing chain
	g.writeNext()
	t.Log(g.run(east, g.protect()...))
	g.wantDisksIn("vms/wéb/")
	old := harness.FileOf(t, h.path(libvirtImages+"/wéb-0.top"))
	g.wantEveryWrite()
	g.check(harness.Unless(east.Allocated("vms/wéb/vda") <= 8<<20, "the image is not sparse"))
	west.Must("mirror", "add", "vms/wéb")
	harness.AwaitLevel(t, east, west, "vms/wéb")
	g.must(west, "guest", "start", "vms/wéb", "--dry-run")
	g.check(harness.Unless(harness.Query[map[string]any](west, "history", "vms/wéb")["keep_seconds"] == 3600.0, "the replica keeps no history"))

	added := libvirtImages + "/a <b> & 'c'.raw"
	harness.RunTool(t, "", "qemu-img", "create", h.path(added), "10486272")
	g.virsh("attach-disk", "wéb", added, "vdb", "--cache", "none", "--io", "native")
	g.qemuIO("wéb", 1, fmt.Sprintf("write -P 2 0 %d", g.written<<12))
	g.domain.disks++
	g.wantRefusal("vdb is not in the definition", g.protect()...)
	g.virsh("attach-disk", "wéb", added, "vdb", "--config")
	g.must(east, g.protect()...)
	g.wantDisksIn("vms/wéb/")
	g.wantEveryWrite()

	taken := h.write(libvirtImages+"/wéb-vda.qcow2", "the user's")
	released := g.run(east, g.release()...)
	g.check(harness.Unless(released.Code == 0 && !harness.Contains(released.Stderr, "replica"), "%s", released))
	g.wantDisksIn(libvirtImages)
	g.restart()
	stale := g.run(west, "guest", "start", "vms/wéb", "--dry-run")
	g.check(harness.Unless(stale.Code != 0 && harness.Contains(stale.Stderr, "releas"), "the replica would start a released guest: %s", stale))
	g.check(harness.Unless(harness.TextOf(taken) == "the user's" && bytes.Equal(old, harness.FileOf(t, h.path(libvirtImages+"/wéb-0.top"))), "an old file has changed"))
	g.check(harness.Unless(len(harness.FileOf(t, h.path(libvirtImages+"/wéb-vda-2.qcow2"))) < 8<<20, "the file is not sparse"))

	for _, command := range [][]string{g.protect(), g.release()} { // next to the stale images and files
		g.virsh("destroy", "wéb")
		t.Log(g.must(east, command...))
		g.restart()
	}
	g.wantDisksIn(libvirtImages)
	g.check(harness.Unless(!harness.Contains(g.virsh("dumpxml", "wéb"), "tidemark"), "the definition still refers to Tidemark"))
}

func TestLibvirtMoveChecksFirst(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east, other := harness.StartSite(t, "east"), harness.StartSite(t, "other")
	h := newLibvirtHost(t, "hv1", east)
	h.check(os.Rename(h.path("libvirt.etc/hooks"), h.path("hooks")))
	h.boot()
	g := newMovingGuest(h, east, libvirtDomain{name: "web", disks: 1})
	h.check(os.Rename(h.path("hooks"), h.path("libvirt.etc/hooks")))
	g.wantRefusal("does not call Tidemark's hook", g.protect()...)
	g.killLibvirtd()

	g.wantRefusal("has no domain", "guest", "protect", "db", "vms/db")
	for _, kind := range []string{"snapshot", "checkpoint"} {
		g.virsh(kind+"-create-as", "web", "first")
		g.wantRefusal(kind+"-list", g.protect()...)
		g.virsh(kind+"-delete", "web", "first")
	}
	g.virsh("managedsave", "web")
	g.wantRefusal("saved memory", g.protect()...)
	g.virsh("start", "web")
	g.wantRefusal("needs a gateway", g.protect("--gateway", "/run/tidemark-gateway/missing")...)

	east.CreateImage("vms/db/vda", "64MiB")
	g.wantRefusal("a directory of its own", "guest", "protect", "web", "vms/db")
	g.wantRefusal("no pool vsm, but vms", "guest", "protect", "web", "vsm/web")
	g.wantRefusal("write vms/web", "guest", "protect", "web", "vms")
	r := g.run(other, "guest", "protect", "web", "vms/db")
	g.check(harness.Unless(harness.Contains(r.Stderr, "serves this site") && east.Allocated("vms/db/vda") == 0, "the gateway of another site was used: %s", r))
	dump := g.virsh("dumpxml", "web", "--inactive")
	g.check(harness.Unless(!harness.Contains(dump, "tidemark"), "a refusal has changed the domain:\n%s", dump))

	g.guestSays(east, 0, "no other site has a replica", "protect", "web", "vms/web")
	g.wantRefusal("belongs to vms/web", "guest", "protect", "web", "vms/second")
	g.wantRefusal("no folder", "guest", "release", "web", "--to", "/root/small")
	g.shell("mkdir small && mount -t tmpfs -o size=1m tmpfs small")
	g.wantRefusal("has room for", "guest", "release", "web", "--to", "/root/small")
	g.wantEveryWrite()
	g.virsh("destroy", "web")
	g.virsh("define", h.write("old.xml", dump))
	g.wantRefusal("may be older", g.protect()...)
	g.guestSays(east, 0, "was redefined", "start", "vms/web")
	g.wantEveryWrite()
}

func TestLibvirtMoveIsInterruptedInMidCopy(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	g := newMovingGuest(startLibvirtHost(t, "hv1", east), east, libvirtDomain{name: "web", disks: 1})
	for _, command := range [][]string{g.protect(), g.release()} {
		g.qemuIO("web", 0, "write -f -P 9 8M 40M")
		g.virsh("destroy", "web")
		p := g.launchSlowly(command)
		out, err := g.tryVirsh("start", "web")
		g.check(harness.Unless(err != nil && harness.Contains(out, "is being copied"), "a start in mid-copy: %v: %s", err, out))
		g.wantRefusal("another command", command...)
		p.Kill()
		harness.Await(t, harness.WaitTimeout, "the helper ends", func() error { return harness.Unless(len(g.running()) == 0, "it runs") })
		g.restart()
		g.qemuIO("web", 0, "write -z -u 8M 1M") // the half-filled copy has data there

		p = g.launchSlowly(command)
		p.Signal(t, syscall.SIGINT)
		g.check(harness.Unless(p.ExitCode(t) != 0 && !harness.Contains(g.virsh("dumpxml", "web"), "<mirror"), "an interrupt has left the job"))

		g.launchSlowly(command).Kill()
		g.writeNext()
		g.must(east, command...)
		g.restart()
		g.qemuIO("web", 0, "read -P 0 8M 1M")
		g.qemuIO("web", 0, "read -P 9 9M 39M")
	}
	files, err := filepath.Glob(g.path(libvirtImages + "/web-vd*"))
	images := east.Must("image", "list", "vms/web")
	g.check(harness.Unless(err == nil && len(files) == 1 && !harness.Contains(images, "vda-2"), "incomplete copies remain: %v\n%s", files, images))
}

func TestLibvirtGuestOnDevices(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	harness.NewDeviceHost(t) // skips the test where there are no devices
	east := harness.StartSite(t, "east")
	h, second := newLibvirtHost(t, "hv1", east), newLibvirtHost(t, "hv2", east)
	d := libvirtDomain{name: "db", disks: 1, linux: true}
	for _, host := range []*libvirtHost{h, second} {
		host.write("etc/rc.local", "mkdir -p /dev/tidemark && mount -t tmpfs tmpfs /dev/tidemark")
		host.boot()
		defer func() { _, _ = host.tryShell("virsh destroy db || true; tidemark map shutdown") }() // loop devices outlast a host
	}
	h.define(d)
	h.virsh("start", "db")
	h.awaitRecord(d)
	h.must(east, "guest", "protect", "db", "vms/db", "--attach", "device")
	h.awaitRecord(d)
	h.check(harness.Unless(east.Allocated("vms/db/vda") < 60<<20, "the image is not sparse"))

	h.gateway.Kill()
	h.gateway.Start()
	h.awaitRecord(d)

	east.Must("image", "resize", "vms/db/vda", "--size", "128MiB")
	harness.Await(t, harness.WaitTimeout, "the guest sees its larger disk", func() error {
		out, err := h.tryShell(`virsh blockresize db vda 128MiB; busybox nc $(virsh domifaddr db | grep -o '192[0-9.]*') 80`)
		return harness.Unless(harness.Contains(out, "262144"), "%v: %s", err, out)
	})

	h.virsh("autostart", "db")
	loop := strings.TrimSpace(h.shell("readlink -f /dev/tidemark/vms/db/vda"))
	h.virsh("suspend", "db") // so that it cannot see its device end first
	h.kill()
	harness.RunTool(t, "", "busybox", "losetup", "-d", loop)
	h.boot()
	h.awaitRecord(d)

	h.virsh("destroy", "db")
	second.must(east, "guest", "start", "vms/db")
	second.awaitRecord(d)
	second.check(harness.Unless(harness.Contains(second.virsh("domblklist", "db"), "/dev/tidemark/vms/db/vda"), "the guest has lost its attachment"))
	second.must(east, "guest", "release", "db", "--to", libvirtImages)
	second.awaitRecord(d)
	second.check(harness.Unless(!harness.Contains(second.shell("tidemark map list"), "vms/db"), "the device remains"))
	second.virsh("destroy", "db")
	kept := d.recordsOn(t, second.path(libvirtImages+"/db-vda.qcow2"))
	for _, record := range slices.Concat(h.heard(d), second.heard(d)) {
		h.check(harness.Unless(slices.Contains(kept, record), "the record %v is missing", record))
	}
}

func TestLibvirtMoveWithAnUnprivilegedQemu(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	h := newLibvirtHost(t, "hv1", east)
	h.network = append(h.network, "env", "QEMU_USER=libvirt-qemu")
	h.boot()
	h.virsh("pool-create-as", "default", "dir", "--target", libvirtImages)
	h.virsh("vol-create-as", "default", "thin", "100G", "--format", "qcow2")
	h.virsh("vol-create-as", "default", "fixed", "1M")
	g := newMovingGuest(h, east, libvirtDomain{name: "web", disks: 1, devices: `<controller type='scsi' model='virtio-scsi'/>
<disk type='volume'><driver type='qcow2' copy_on_read='on'/><source pool='default' volume='thin'/><target dev='sda' bus='scsi'/></disk>
<disk type='volume'><source pool='default' volume='fixed'/><target dev='vdz'/><readonly/></disk>
<disk type='volume' device='cdrom'><source pool='default' volume='fixed'/><target dev='hdc'/></disk>`})
	const admit = "chown libvirt-qemu /run/tidemark-gateway/nbd"
	g.wantRefusal(admit, g.protect()...)
	g.shell(admit)

	g.qemuIO("web", 0, "write -f 8M 40M")
	r := g.run(east, g.protect()...)
	g.check(harness.Unless(r.Code == 0 && harness.Contains(r.Stderr, "the medium in hdc") && east.Allocated("vms/web/sda") == 0, "%s", r))
	g.restart()
	g.must(east, g.release()...)
	g.restart()

	p := g.launchSlowly(g.protect())
	g.gateway.Kill()
	g.shell("for disk in sda vda; do virsh blockjob web $disk --bandwidth 0 || true; done")
	g.check(harness.Unless(p.ExitCode(t) != 0 && harness.Contains(p.LastWords(), "stays on"), "the gateway's end: %s", p.LastWords()))
	g.wantEveryWrite()
	g.gateway.Start()
	g.shell(admit)
	g.virsh("destroy", "web")
	g.must(east, g.protect()...)
	g.restart()
}
