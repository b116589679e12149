//go:build medium || long

package libvirt_test

import (
	"regexp"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

// redefine replaces texts in the definition of the domain web.
func (h *libvirtHost) redefine(pairs ...string) {
	h.t.Helper()
	h.virsh("define", h.write("edited.xml", strings.NewReplacer(pairs...).Replace(h.virsh("dumpxml", "--inactive", "web"))))
}

// webPart returns the first match of a pattern in the definition of the domain web.
func (h *libvirtHost) webPart(pattern string) string {
	h.t.Helper()
	return regexp.MustCompile("(?s)" + pattern).FindString(h.virsh("dumpxml", "--inactive", "web"))
}

func TestLibvirtSkippedDisk(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	home, away := startLibvirtHost(t, "home", east), startLibvirtHost(t, "away", east)
	g := newMovingGuest(home, east, libvirtDomain{name: "web", disks: 2})
	g.wantRefusal("no disk to protect", g.protect("--skip", "vda,vdb")...)
	home.guestSays(east, 0, "web-1.qcow2) is skipped", "protect", "web", "vms/web", "--skip", "vdb")

	const later = libvirtImages + "/a <b> & 'c'.raw"
	harness.RunTool(t, "", "qemu-img", "create", home.path(later), "1M")
	home.virsh("attach-disk", "web", later, "vdc", "--persistent", "--mode", "shareable")
	home.guestSays(east, 1, "vdc,vdb(skipped)", "sync")
	home.must(east, g.protect("--skip", "vdc")...)
	home.guestSays(east, 0, "vdb(skipped),vdc(skipped)", "sync")

	home.virsh("destroy", "web")
	away.guestSays(east, 0, later+") is skipped on purpose: at this host, web starts without it", "start", "vms/web")
	away.check(harness.Unless(away.webPart("dev='vd[bc]'") == "", "another host has a skipped disk"))
	away.virsh("attach-interface", "web", "network", "default", "--model", "virtio", "--config") // it takes the slot of vdb
	away.guestSays(east, 0, "stored", "sync")
	away.guestSays(east, 0, "vdb(skipped),vdc(skipped)", "list")
	away.virsh("destroy", "web")
	home.virsh("net-define", home.write("lan.xml", "<network><name>lan</name></network>"))
	home.guestSays(east, 0, "`virsh net-start lan`", "start", "vms/web", "--network", "default=lan", "--print-xml")
	home.guestSays(east, 0, "it is stale", "start", "vms/web")
	g.wantEveryWrite()

	home.virsh("destroy", "web")
	home.virsh("detach-disk", "web", "vdc", "--config")
	skipping := home.write("skipping.xml", home.virsh("dumpxml", "web"))
	home.must(east, g.protect("--include", "vdb", "--include", "vdc")...)
	g.wantDisksIn("vms/web/")
	home.check(harness.Unless(!harness.Contains(home.must(east, "guest", "list"), "skipped"), "a skip remains"))

	home.virsh("define", skipping)
	home.virshFails("other disks at vdb", "start", "web")
	home.must(east, g.protect("--skip", "vdb")...)
	g.restart()
}

func TestLibvirtDrillNamesASkippedDisk(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	d := libvirtDomain{name: "web", disks: 2}
	l.define(d)
	l.must(l.east, "guest", "protect", "web", "vms/web", "--skip", "vdb")
	l.protectAndMirror("web")
	named := d.file(1) + ") is skipped"
	l.drill(0, named, l.write("a.toml", "scope = 'vms'\n"+checkOfCopy), "--report", l.path("page"))
	l.check(harness.Unless(harness.Contains(harness.TextOf(l.path("page")), named), "the report does not name the disk"))
}

func TestLibvirtOldFilesAreRefused(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	g := newMovingGuest(startLibvirtHost(t, "hv", east), east, libvirtDomain{name: "web", disks: 1})
	const disk = "<disk .*?</disk>"
	old := g.webPart(disk)
	g.must(east, g.protect()...)
	g.writeNext()
	g.virsh("destroy", "web")

	g.redefine(g.webPart(disk), old)
	g.guestSays(east, 1, "was redefined", "sync")
	g.guestSays(east, 0, "was redefined", "list")
	g.virshFails("--include vda", "start", "web")
	g.wantRefusal("was redefined", g.protect()...)
	g.wantRefusal("was redefined", g.release()...)
	g.guestSays(east, 0, "was redefined", "start", "vms/web")
	g.wantEveryWrite()
	g.virsh("destroy", "web")

	g.virsh("undefine", "web")
	g.virsh("define", g.write("old.xml", g.domain.xml()))
	refusal, _ := g.tryVirsh("start", "web")
	_, onPurpose, refused := strings.Cut(refusal, "on purpose: ")
	g.check(harness.Unless(refused, "a start with a new UUID: %s", refusal))
	g.guestSays(east, 4, "undefine it if it is outdated", "start", "vms/web")
	g.shell("qemu-img create -f qcow2 " + g.domain.file(1) + " 1M")
	g.redefine(g.domain.file(0), g.domain.file(1))
	g.virsh("start", "web")
	g.virsh("destroy", "web")
	g.redefine(g.domain.file(1), g.domain.file(0))
	g.shell(onPurpose)
	g.virsh("start", "web")
	g.virsh("destroy", "web")
	g.virsh("undefine", "--nvram", "web")
	g.must(east, "guest", "start", "vms/web")
	g.wantEveryWrite()

	for _, command := range [][]string{g.protect("--include", "vda"), {"guest", "retire", "vms/web"}} {
		g.virsh("destroy", "web")
		g.redefine(g.webPart(disk), old)
		g.must(east, command...)
		g.virsh("start", "web")
		g.must(east, "guest", "sync")
	}
	g.wantNoTrace()
}

func TestLibvirtGuestReturnsToADefinitionWithItsOldFile(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	home, away := startLibvirtHost(t, "home", east), startLibvirtHost(t, "away", east)
	g := newMovingGuest(home, east, libvirtDomain{name: "web", disks: 1})
	home.must(east, g.protect()...)
	g.writeNext()
	home.virsh("destroy", "web")
	away.must(east, "guest", "start", "vms/web")
	away.virsh("destroy", "web")

	home.virsh("attach-disk", "web", g.domain.file(0), "vdc", "--subdriver", "qcow2", "--config")
	home.virsh("detach-disk", "web", "vda", "--config")
	home.guestSays(east, 0, "other disks at vdc", "start", "vms/web")
	home.check(harness.Unless(home.webPart("dev='vdc'") == "", "the old file is still attached"))
	g.wantEveryWrite()
}

func TestLibvirtOverlayStaysUntilTheGuestRunsElsewhere(t *testing.T) {
	t.Parallel()
	east, home, away := guestAtTwoHosts(t, false)
	const overlay = libvirtImages + "/web.overlay"
	home.virsh("snapshot-create-as", "web", "s", "--disk-only", "--no-metadata", "--diskspec", "vda,file="+overlay)
	home.qemuIO("web", 0, "write -f -P 7 1M 4k")
	home.virsh("destroy", "web")
	home.virsh("start", "web")
	home.virsh("destroy", "web")
	home.must(east, "guest", "start", "vms/web")
	home.qemuIO("web", 0, "read -P 7 1M 4k")
	home.virsh("destroy", "web")

	away.must(east, "guest", "start", "vms/web")
	away.virsh("destroy", "web")
	home.guestSays(east, 0, overlay+" is detached", "start", "vms/web")
	home.check(harness.Unless(home.webPart(overlay) == "", "the stale overlay is still attached"))

	home.virsh("snapshot-create-as", "web", "s", "--disk-only", "--no-metadata", "--diskspec", "vda,file="+overlay+"2")
	home.qemuIO("web", 0, "write -f -P 8 1M 4k")
	home.virsh("destroy", "web")
	home.guestSays(east, 1, "without vda", "sync")
	home.guestSays(east, 5, "is an overlay", "retire", "vms/web")
	home.guestSays(east, 5, "is an overlay", "release", "web", "--to", libvirtImages)
	home.must(east, "guest", "protect", "web", "vms/web")
	home.must(east, "guest", "release", "web", "--to", libvirtImages)
	home.virsh("start", "web")
	home.qemuIO("web", 0, "read -P 8 1M 4k")
}

func (h *libvirtHost) wantNoTrace() {
	h.t.Helper()
	left := h.shell("ls /var/lib/libvirt/tidemark; find /run/libvirt -name '*.claims'; find /var/log/libvirt -name 'tidemark-*'") + h.webPart("tidemark")
	h.check(harness.Unless(left == "", "this remains of the protection: %s", left))
}

func TestLibvirtSyncFollowsTheHostsPolicy(t *testing.T) {
	t.Parallel()
	east, first, second := guestAtTwoHosts(t, false)
	const policy = "error_policy='[a-z]*'"
	first.shell("touch /var/lib/libvirt/tidemark/watcher")
	first.must(east, "guest", "sync")
	second.shell("hostname other") // libvirt demands it
	first.virsh("resume", "web")
	first.virsh("migrate", "--live", "--persistent", "web", second.uri(), "--migrateuri", "unix://"+second.path("/var/lib/libvirt/qemu/migration.sock"))
	second.check(harness.Unless(harness.Contains(second.webPart(policy), "stop"), "the migration has not brought the policy"))

	second.virsh("desc", "--config", "web", "not stored yet")
	second.shell("mkdir /etc/libvirt/qemu/web.xml.new") // libvirt cannot write the definition
	r := second.run(east, "guest", "sync")
	second.check(harness.Unless(r.Code == 1 && harness.Contains(r.Stdout, "stored") && harness.Contains(r.Stderr, "error policy"), "%s", r))
	second.shell("rmdir /etc/libvirt/qemu/web.xml.new")
	second.must(east, "guest", "sync")
	second.check(harness.Unless(harness.Contains(second.webPart(policy), "report"), "a host without a watcher keeps %s", second.webPart(policy)))
}

// libvirt ignores discard_no_unref before version 9.5.
func TestLibvirtDiskKeepsItsOwnSettings(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	home, away := startLibvirtHost(t, "home", east), startLibvirtHost(t, "away", east)
	g := newMovingGuest(home, east, libvirtDomain{name: "web", disks: 1})
	const driver = "<driver .*?<source"
	g.redefine("type='qcow2'/>", `type='qcow2' cache='writeback' io='threads' discard_no_unref='on'><metadata_cache><max_size unit='MiB'>1</max_size></metadata_cache></driver>`)
	g.restart()
	own := g.webPart(driver)
	t.Log(own)
	g.must(east, g.protect()...)
	g.virsh("managedsave", "web")
	g.virsh("start", "web")
	g.check(harness.Unless(harness.Contains(g.virsh("domstate", "--reason", "web"), "restored"), "the guest has lost its memory"))
	g.wantEveryWrite()

	g.virsh("destroy", "web")
	g.libvirtHost = away
	g.must(east, "guest", "start", "vms/web")
	g.shell("touch /run/libvirt/tidemark/" + strings.TrimSpace(g.virsh("domuuid", "web")) + ".claims") // as a watcher does
	g.guestSays(east, 0, "next shut down", g.release()[1:]...)
	g.check(harness.Unless(g.webPart(driver) == own, "the disk has %s, and had %s", g.webPart(driver), own))
	g.restart()
	g.wantNoTrace()

	home.virshFails("it was released; `virsh undefine", "start", "web")
	home.virshFails("If it is released, `virsh undefine", "start", "web") // it has dropped its permit
	home.virsh("undefine", "--nvram", "web")
	home.must(east, "guest", "retire", "vms/web")
}
