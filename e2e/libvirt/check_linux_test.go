//go:build medium || long

package libvirt_test

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

// checkLab has the guest g00 at east, and a hypervisor at west that drills it.
type checkLab struct {
	*plannedSites
	settings string // of each plan
}

func (l checkLab) plan(lines ...string) string {
	return l.standby.write("plan.toml", fmt.Sprintf("scope = 'vms'\nvolumes = 'iso'\ncheck.agent = false\nstop = {timeout = '100ms', power-off = true}\n"+
		"sites.east.hypervisors = %q\nsites.west.hypervisors = %q\n%s\n%s", l.home.uri(), l.standby.uri(), l.settings, strings.Join(lines, "\n")))
}

// drill checks that the page names a part of the output once.
func (l checkLab) drill(code int, part string, lines ...string) {
	l.t.Helper()
	l.says(l.standby.run(l.west, "drill", "--plan", l.plan(lines...), "--report", "/root/page"), code, part)
	page := harness.TextOf(l.standby.path("/root/page"))
	l.standby.check(harness.Unless(strings.Count(page, part) == 1, "want %q once: %s", part, page))
}

// allFail checks that the drill, the check and the dry run of a move agree.
func (l checkLab) allFail(part string, lines ...string) {
	l.t.Helper()
	l.drill(1, part, lines...)
	l.says(l.west.Run("plan", "check", l.plan(lines...)), 5, part)
	l.says(l.west.Run("failover", "--dry-run", "--plan", l.plan(lines...)), 5, part)
}

// edit changes the guest's definition at a host with a script for sed.
func (l checkLab) edit(h *libvirtHost, script string) {
	l.t.Helper()
	h.shell(`virsh dumpxml --inactive g00 | sed "` + script + `" | virsh define /dev/stdin`)
	if h == l.home {
		h.must(l.east, "guest", "sync")
		l.awaitMirrored()
	}
}

// files describes all that west's hypervisor has stored about any domain or network.
func (l checkLab) files() string {
	return l.standby.shell(`virsh -q list --all; ls /sys/class/net; ls /var/lib/libvirt/swtpm 2>/dev/null || true
		find /etc/libvirt /var/lib/libvirt /var/log /run/libvirt/{tidemark,qemu} -type f -exec sha256sum {} + 2>/dev/null | sort -k 2`)
}

func TestLibvirtDrillFindsWhatAFailoverNeeds(t *testing.T) {
	t.Parallel()
	l := checkLab{plannedSites: startPlannedSites(t, 1)}
	west := l.standby
	l.drill(0, "promoting the replicas")
	l.allFail("cannot be run", "hooks.after-start = './switch-dns'")
	l.allFail("has no network", "sites.west.networks.default = 'lan'")
	west.define(libvirtDomain{name: "g00"})
	l.allFail("another domain named g00")
	west.shell("virsh undefine g00; mv /etc/libvirt/hooks/qemu.d/tidemark /root/hook")
	l.allFail("lacks the hook")
	west.shell("install -m 644 /root/hook /etc/libvirt/hooks/qemu.d/tidemark")
	l.drill(1, "lacks the hook")
	west.shell("chmod +x /etc/libvirt/hooks/qemu.d/tidemark; mv /usr/local/bin/tidemark /root")
	l.drill(1, "exit status 127")
	west.shell("mv /root/tidemark /usr/local/bin")

	l.settings = "guests.g00.start = false"
	l.edit(l.home, "s|<source network='default'/>|&<filterref filter='strict'/><vlan><tag id='5'/></vlan>|")
	l.allFail("support for VLANs")
	l.edit(l.home, "/<vlan/,/vlan>/d")
	west.shell(`echo "<filter name='strict'><filterref filter='inner'/></filter>" | virsh nwfilter-define /dev/stdin`)
	l.allFail("lacks the network filter")
	l.edit(l.home, "/<filterref/d; s|<devices>|&<graphics type='spice'/><graphics type='spice'/>|")
	l.allFail("refuses its definition")
	l.settings = ""
	l.drill(1, "refuses its definition")

	l.edit(l.home, "/<graphics/,/graphics>/d; /<audio/d; s|<source network='default'|& portgroup='dmz'|")
	l.allFail("lacks the port group")
	l.home.define(libvirtDomain{name: "g01"})
	l.home.must(l.east, "guest", "protect", "g01", "vms/g01")
	l.guests = append(l.guests, "g01")
	l.awaitMirrored()
	l.east.CreateImage("vms/mail/vda", "1M")
	harness.AwaitMirrored(t, l.west, "vms/mail")
	l.west.Must("mirror", "remove", "vms/mail")
	l.drill(1, "would not come back")

	l.home.kill()
	l.east.Kill()
	l.says(l.west.Run("failover", "--force", "--plan", l.plan()), 5, "1 of 2 guests", "lacks the port group")
	west.virsh("net-update", "default", "add", "portgroup", "<portgroup name='dmz'/>")
	l.says(l.west.Run("failover", "--force", "--plan", l.plan()), 0)
}

func TestLibvirtCheckAndDrillLeaveTheHostAsItWas(t *testing.T) {
	t.Parallel()
	l := checkLab{plannedSites: startPlannedSites(t, 0)}
	west := l.standby
	l.home.define(libvirtDomain{name: "g00", uefi: true})
	l.home.virsh("start", "--paused", "g00")
	l.home.must(l.east, "guest", "protect", "g00", "vms/g00")
	l.guests = []string{"g00"}
	l.edit(l.home, "s|version='2.0'|& persistent_state='yes'|; /<controller type='usb'/d")
	l.says(l.west.Run("failover", "--plan", l.plan()), 0)
	l.says(l.east.Run("failback", "--dry-run", "--plan", l.plan("sites.east.networks.default = 'lo'")), 5, `"lo"`)
	l.says(l.east.Run("failback", "--plan", l.plan()), 0)
	l.home.virsh("destroy", "g00")
	l.awaitMirrored()

	before := l.files()
	unchanged := func() {
		t.Helper()
		after := l.files()
		west.check(harness.Unless(after == before && harness.Contains(after, "g00_VARS") && harness.Contains(after, "permall"), "it had\n%s\nand has\n%s", before, after))
	}
	for _, request := range []string{"OVMF_CODE", "qemu-argv"} {
		l.killCheckAt(request)
		l.says(l.west.Run("plan", "check", l.plan()), 0)
		unchanged()
	}
	l.drill(0, "own definition of vms/g00")
	unchanged()

	l.settings = "guests.g00.start = false"
	l.edit(west, "s|</os>|<kernel>/var/tmp/kernel</kernel>&<numatune><memory placement='auto'/></numatune>|;"+
		"s|<devices>|&<hostdev type='usb'><source><vendor id='0x1234'/><product id='0x1234'/></source></hostdev>|")
	l.allFail("lacks /var/tmp/kernel")
	west.shell("touch /var/tmp/kernel")
	l.says(l.west.Run("plan", "check", l.plan()), 0, "usb device of the host west1, which was not looked for")
	west.shell("mount -t tmpfs none /usr/share/OVMF") // only in its namespace; libvirt still lists those files
	l.allFail("has no UEFI firmware")
}

// killCheckAt kills a check when it has sent west's libvirt a request with a text, and before it can send another.
func (l checkLab) killCheckAt(text string) {
	west := l.standby
	relay, err := net.Listen("unix", west.path("relay"))
	west.check(err)
	defer relay.Close()
	libvirt, err := net.Dial("unix", west.path("libvirt/libvirt-sock"))
	west.check(err)
	defer libvirt.Close()
	plan := west.write("relayed.toml", "scope = 'vms'\nsites.west.hypervisors = 'qemu+unix:///system?socket="+west.path("relay")+"'")
	check := west.launch(l.west, "plan", "check", plan)
	defer check.Kill()
	go func() { <-check.Ended; relay.Close() }()
	conn, err := relay.Accept()
	west.check(err)
	l.t.Cleanup(func() { conn.Close() })
	go io.Copy(conn, libvirt)
	for sent, buffer := "", make([]byte, 1<<20); !harness.Contains(sent, text); {
		n, err := io.TeeReader(conn, libvirt).Read(buffer)
		west.check(err)
		sent += string(buffer[:n])
	}
}
