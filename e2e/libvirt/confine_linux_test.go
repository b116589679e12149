//go:build medium || long

package libvirt_test

import (
	"fmt"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/device"
	"tidemark/internal/harness/otheruser"
)

// confinedHost is a hypervisor whose gateway and qemu have users of their own, and whose gateway sees its processes.
type confinedHost struct {
	*libvirtHost
	site   *harness.Site
	socket string // at which wantAccess tries
}

func startConfinedHost(t *testing.T, name string, s *harness.Site) confinedHost {
	t.Helper()
	h := confinedHost{newLibvirtHost(t, name), s, device.GatewayDefault}
	h.network = append(h.network, "env", "QEMU_USER=libvirt-qemu")
	h.boot()
	h.shell(fmt.Sprintf("install -d -o %d /var/gateway /run/tidemark-gateway", otheruser.ID))
	h.startGateway()
	return h
}

// startGateway does what the gateway's unit does.
func (h confinedHost) startGateway() {
	h.t.Helper()
	h.shell("umask 077; tidemark guest prepare-gateway")
	h.serve("gateway", fmt.Sprintf("setpriv --reuid %d --regid %s --clear-groups env HOME=/var/gateway /usr/local/bin/tidemark gateway --data /var/gateway --nbd unix:%s --nats-url %s",
		otheruser.ID, otheruser.Group, device.GatewayDefault, h.site.URL()))
}

// serve runs a server of h.socket among the host's processes, and admits qemu to that socket.
func (h confinedHost) serve(name, command string) {
	h.t.Helper()
	script := fmt.Sprintf("echo $$ >/run/%s.pid; exec %s", name, command)
	harness.StartProcess(h.t, h.name+"-"+name, h.path(name+".log"), slices.Concat([]string{"nsenter"}, h.enter("sh", "-c", script))...).AwaitReady(h.t)
	h.t.Cleanup(h.kill) // it must come first: a kill of nsenter would leave the server running
	h.shell("chown libvirt-qemu " + h.socket)
}

// wantAccess has a domain's qemu open an export for writing and for reading, as one that its guest has taken over could.
func (h confinedHost) wantAccess(domain, export, want string) {
	h.t.Helper()
	got := "none"
	for _, access := range []string{"read", "write"} {
		reply, err := h.tryVirsh("qemu-monitor-command", domain, fmt.Sprintf(
			`{"execute":"blockdev-add","arguments":{"driver":"nbd","node-name":"try","read-only":%t,"server":{"type":"unix","path":%q},"export":%q}}`,
			access == "read", h.socket, export))
		if err != nil || harness.Contains(reply, `"error"`) {
			h.check(harness.Unless(harness.Contains(reply, "Denied by server") || harness.Contains(reply, "Could not open image"), "%s: %v", reply, err))
			break
		}
		got = access
		h.virsh("qemu-monitor-command", domain, `{"execute":"blockdev-del","arguments":{"node-name":"try"}}`)
	}
	h.check(harness.Unless(got == want, "%s has the access %q to %s, want %q", domain, got, export, want))
}

func gatewayDisk(export, target, more string) string {
	return fmt.Sprintf(`<disk type='network'><driver type='raw'/><source protocol='nbd' name='%s'><host transport='unix' socket='%s'/></source><target dev='%s' bus='virtio'/>%s</disk>`,
		export, device.GatewayDefault, target, more)
}

func TestLibvirtQemuGetsOnlyItsOwnDisks(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	vault := harness.NewVault(t)
	east := harness.StartSite(t, "east", vault.Flag(), "--allow-group", otheruser.Group)
	h := startConfinedHost(t, "hv1", east)

	// One guest is protected while it runs, and one while it is off. Two domains are not protected.
	web := newMovingGuest(h.libvirtHost, east, libvirtDomain{name: "web", disks: 1})
	h.must(east, web.protect()...)
	db := newMovingGuest(h.libvirtHost, east, libvirtDomain{name: "db", disks: 1})
	h.virsh("destroy", "db")
	h.must(east, db.protect()...)
	db.restart()
	for _, image := range []string{"vms/hand/disk", "vms/hand/iso", "vms/web/more", "vms/shared/data"} {
		h.must(east, "image", "create", image, "--size", "1MiB")
	}
	h.define(libvirtDomain{name: "hand", devices: gatewayDisk("vms/hand/disk", "vdb", "") + gatewayDisk("vms/hand/iso", "vdc", "<readonly/>")})
	h.define(libvirtDomain{name: "files"})
	h.shell("virsh start hand; virsh start files")
	wantConfinement := func() {
		t.Helper()
		h.wantAccess("web", "vms/web/vda", "write")
		h.wantAccess("web", "vms/db/vda", "none")
		h.wantAccess("db", "vms/db/vda", "write")
		h.wantAccess("db", "vms/web/vda", "none")
		h.wantAccess("hand", "vms/hand/disk", "write")
		h.wantAccess("hand", "vms/hand/iso", "read")
		h.wantAccess("hand", "vms/web/vda", "none")
		h.wantAccess("files", "vms/web/vda", "none")
	}
	wantConfinement()

	// Domains that started before there were notes.
	h.shell("pid=$(cat /run/gateway.pid); kill $pid; tail --pid $pid -s 0.1 -f /dev/null; rm /run/libvirt/tidemark/{domains,*.grant.*}")
	h.startGateway()
	wantConfinement()

	h.virsh("attach-device", "web", h.write("disk.xml", gatewayDisk("vms/web/more", "vdb", "")))
	shared := h.write("disk.xml", gatewayDisk("vms/shared/data", "vdb", ""))
	_, err := h.tryVirsh("attach-device", "files", shared)
	const advice = "tidemark guest grant files vms/shared/data"
	h.check(harness.Unless(err != nil && harness.Contains(harness.TextOf(h.path("gateway.log")), advice), "no refusal names the grant: %v", err))
	h.shell(advice + " --read-only")
	h.wantAccess("files", "vms/shared/data", "read")
	h.shell(advice + " --revoke")
	h.wantAccess("files", "vms/shared/data", "none")
	h.shell(advice)
	h.virsh("attach-device", "files", shared)
	h.shell("virsh destroy files; virsh start files")
	h.wantAccess("files", "vms/shared/data", "none")

	h.shell("virsh managedsave db; virsh start db")
	db.wantEveryWrite()
	other := startConfinedHost(t, "hv2", east)
	meeting := harness.ShortDir(t) // both qemus reach it
	h.shell("chown libvirt-qemu " + meeting)
	h.virsh("migrate", "--live", "--persistent", "db", other.uri(), "--migrateuri", "unix://"+meeting+"/migration.sock")
	db.libvirtHost = other.libvirtHost
	db.wantEveryWrite()
	other.wantAccess("db", "vms/web/vda", "none")

	other.must(east, "guest", "sync")
	other.must(east, db.release()...)
	db.wantEveryWrite()
	other.shell("tidemark guest prepare-gateway") // as the watcher would
	other.wantAccess("db", "vms/db/vda", "none")

	east.Must(harness.InVault("init")...)
	east.BackUpToVault("vms/web")
	other.socket = "/run/backups.sock"
	other.serve("backups", fmt.Sprintf("/usr/local/bin/tidemark backup serve %s --scratch /var/scratch --nbd unix:%s", vault.File, other.socket))
	other.must(east, "guest", "start", "vms/web", "--backup", "latest", "--gateway", other.socket)
	other.qemuIO("web", 0, "read -P 1 0 4k")
	other.wantAccess("db", "vms/web/vda@latest", "none")
}
