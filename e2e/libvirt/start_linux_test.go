//go:build medium || long

package libvirt_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

func (h *libvirtHost) definitionHas(domain string, parts ...string) {
	h.t.Helper()
	xml := h.virsh("dumpxml", "--inactive", domain)
	for _, part := range parts {
		h.check(harness.Unless(harness.Contains(xml, part), "%q is not in %s", part, xml))
	}
}

func TestLibvirtOwnXMLGetsPastARefusal(t *testing.T) {
	t.Parallel()
	east, home, borrowed := guestAtTwoHosts(t, true)
	home.qemuIO("web", 0, "write -f -P 7 1M 4k")
	editGuestRecord(east, "vms/web", strings.NewReplacer("pc-q35-", "pc-q35-9", "network='default'", "network='lan'", "/usr/bin/qemu", "/root/forbidden"))
	borrowed.guestSays(east, 1, "guest start vms/web --print-xml", "start", "vms/web", "--dry-run")
	borrowed.guestSays(east, 0, `"xml": "<domain`, "start", "vms/web", "--print-xml", "-o", "json")
	borrowed.define(libvirtDomain{name: "web"})
	borrowed.guestSays(east, 0, "another domain named web", "start", "vms/web", "--print-xml")
	draft := borrowed.must(east, "guest", "start", "vms/web", "--print-xml")
	if harness.Contains(draft, "forbidden") || !harness.Contains(draft, "OVMF_CODE_4M") {
		t.Fatal("the draft is not filtered, or lacks this host's firmware")
	}
	edited := strings.NewReplacer("<name>web", "<name>lodger", "'lan'", "'default'", "\n", "\r\n",
		"</devices>", "<serial type='file'><source path='/var/log/own'/><target port='1'/></serial></devices>").Replace(draft)
	file := borrowed.write("own.xml", "\ufeff"+regexp.MustCompile(`pc-q35-[\d.]+`).ReplaceAllString(edited, "pc-q35-6.2"))
	borrowed.guestSays(east, 0, "checked", "start", "vms/web", "--xml", file, "--dry-run")
	borrowed.guestSays(east, 5, "may still run", "start", "vms/web", "--xml", file)
	home.virsh("destroy", "web")
	home.guestSays(east, 2, "does not take the disk vda", "start", "vms/web", "--xml", home.path("domain.xml"))
	borrowed.guestSays(east, 0, "started", "start", "vms/web", "--xml", file)
	borrowed.guestSays(east, 5, "shut it down", "start", "vms/web", "--xml", file)
	borrowed.qemuIO("lodger", 0, "read -P 7 1M 4k")
	borrowed.definitionHas("lodger", "pc-q35-6.2", "/var/log/own")
	borrowed.guestSays(east, 0, "/var/log/own", "start", "vms/web", "--print-xml")
	borrowed.must(east, "guest", "sync")
	home.virshFails("may not run", "start", "web")

	east.Must("clone", "vms/web", "--at", "now", "vms/twin")
	live := strings.Replace(borrowed.virsh("dumpxml", "lodger"), "<uuid>"+home.virsh("domuuid", "web")+"</uuid>", "", 1)
	file = borrowed.write("live.xml", live)
	home.guestSays(east, 2, "a disk of the original", "start", "vms/twin", "--xml", file)
	twin := borrowed.write("twin.xml", strings.ReplaceAll(live, "vms/web", "vms/twin"))
	borrowed.guestSays(east, 4, "lodger uses the file", "start", "vms/twin", "--xml", twin, "--name", "twin")
	borrowed.virsh("managedsave", "lodger")
	borrowed.guestSays(east, 5, "managedsave-remove", "start", "vms/web", "--xml", file)
	borrowed.virsh("managedsave-remove", "lodger")
	borrowed.guestSays(east, 0, "started", "start", "vms/web", "--xml", file)

	borrowed.virsh("destroy", "lodger")
	home.guestSays(east, 0, "left out", "start", "vms/web")
	home.definitionHas("web", "pc-q35-6.2")
	home.check(harness.Unless(!harness.Contains(home.virsh("dumpxml", "web"), "/var/log/own"), "the XML was trusted at another host too"))
	borrowed.virshFails("may not run", "start", "lodger")
}

func TestLibvirtPlanReplacesMachineAndCPU(t *testing.T) {
	t.Parallel()
	p := startPlannedSites(t, 2)
	p.home.shell(`virsh dumpxml --inactive g01 | sed "s/qemu64/Icelake-Server/; s/check='none'/check='partial'/" | virsh define /dev/stdin`)
	p.home.must(p.east, "guest", "sync")
	machine := regexp.MustCompile(`pc-i440fx-[\d.]+`).FindString(p.home.virsh("dumpxml", "g00"))
	editGuestRecord(p.east, "vms/g00", strings.NewReplacer(machine, "pc-i440fx-99.0"))
	p.awaitMirrored()
	p.says(p.west.Run("plan", "check", p.plan("volumes = 'iso'")), 5, "sites.SITE.machines", "sites.SITE.cpus", "vms/g00 --print-xml", "vms/g01 --print-xml")
	p.standby.guestSays(p.west, 0, "machine='pc-i440fx-99.0'", "start", "vms/g00", "--print-xml")
	plan := p.plan(powerOff, "volumes = 'iso'", "sites.west.cpus.Icelake-Server = 'Conroe'",
		"sites.west.machines = {'pc-i440fx-99.0' = 'pc-i440fx-6.2', '"+machine+"' = 'pc-i440fx-6.2'}",
		"sites.east.machines = {'pc-i440fx-6.2' = '"+machine+"'}")
	p.says(p.west.Run("plan", "check", plan), 0, "Conroe in place of Icelake-Server")
	p.says(p.standby.run(p.west, "drill", "--plan", plan), 0, "passed")
	p.says(p.west.Run("failover", "--plan", plan), 0, "pc-i440fx-6.2 in place of")
	p.runAt(p.standby, 1, p.guests...)
	p.standby.definitionHas("g01", "pc-i440fx-6.2", "Conroe")
	p.says(p.east.Run("failback", "--plan", plan), 0)
	p.runAt(p.home, 1, p.guests...)
	p.home.definitionHas("g01", machine, "Conroe")
}

func TestLibvirtGuestThatGoesBackGetsAnotherGenerationID(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	harness.OwnContexts(t)
	east, west := harness.Pair(t)
	east.Must("context", "add", "east")
	west.Must("context", "add", "west")
	h := startLibvirtHost(t, "hv", east, west)
	h.define(libvirtDomain{name: "dc"})
	h.shell(`virsh dumpxml dc | sed 's|<os>|<genid/><os>|' | virsh define /dev/stdin; virsh start --paused dc`)
	h.must(east, "guest", "protect", "dc", "vms/dc")
	var seen []string
	ran := func(h *libvirtHost, renewed bool) {
		t.Helper()
		id := h.virsh("qemu-monitor-command", "--hmp", "dc", "info vm-generation-id")
		h.check(harness.Unless(slices.Contains(seen, id) != renewed, "the ID is %s after %s, want a new one: %t", id, seen, renewed))
		seen = append(seen, id)
		h.qemuIO("dc", 0, "write -f -P 7 1M 4k")
		h.virsh("destroy", "dc")
	}
	wentBack := func(s *harness.Site) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, "the hook refuses the old ID", func() error {
			out, err := h.tryShell("virsh start dc")
			h.check(harness.Unless(err != nil, "the guest has started with its old ID"))
			return harness.Unless(harness.Contains(out, "needs a new generation ID"), "%s", out)
		})
		h.guestSays(s, 0, "has a new generation ID", "start", "vms/dc")
		ran(h, true)
		h.virsh("start", "dc")
		ran(h, false)
	}
	east.Must("snap", "create", "vms/dc@before")
	east.Must("mark", "vms/dc", "before")
	h.shell("ls /var/lib/libvirt/tidemark/*-timeline-*; rm /var/lib/libvirt/tidemark/*-timeline-*") // as release 0.4.0 left it
	h.must(east, "guest", "sync")
	h.shell("ls /var/lib/libvirt/tidemark/*-timeline-*")
	ran(h, true)
	east.Kill()
	east.Start()
	h.must(east, "guest", "start", "vms/dc")
	for _, goBack := range [][]string{{"snap", "rollback", "vms/dc/vda@before"}, {"restore", "vms/dc", "--at", "before", "--yes"}} {
		refusal := east.Refused(harness.ExitRefused, "busy", goBack...).Message
		h.check(harness.Unless(harness.Contains(refusal, "open: shut down the guest"), "%s: %s", goBack, refusal))
	}
	ran(h, false)

	east.MustUnused("snap", "rollback", "vms/dc/vda@before")
	wentBack(east)
	east.MustUnused("restore", "vms/dc", "--at", "before", "--yes")
	wentBack(east)

	harness.NewVault(t).AddTo(east)
	east.Must("backup", "reload")
	east.Must(harness.InVault("init")...)
	backup := east.BackUpToVault("vms/dc")
	for _, image := range []string{"vda", "tidemark-guest"} {
		east.MustUnused("image", "remove", "vms/dc/"+image, "--with-snapshots", "--yes")
	}
	east.Must(harness.InVault("restore", backup.ID, "vms/dc", "--wait")...)
	wentBack(east)

	west.Must("mirror", "add", "vms/dc")
	harness.AwaitLevel(t, east, west, "vms/dc")
	west.Terminate()
	h.virsh("start", "dc")
	ran(h, false)
	east.Kill()
	west.Start()
	west.Must("failover", "vms", "--force", "--yes")
	wentBack(west)
	east.Start()
	east.MustUnless("the sites have not met", "failback", "vms", "--keep", "east", "--yes")
	wentBack(east)

	other := startLibvirtHost(t, "other", east)
	for _, to := range []*libvirtHost{other, h} { // the second has an earlier definition
		to.must(east, "guest", "start", "vms/dc")
		ran(to, true)
	}
}
