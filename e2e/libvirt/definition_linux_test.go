//go:build medium || long

package libvirt_test

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

// installations are options of virt-install, with a part of each omission that the filter must name. It may name no other.
var installations = []struct{ options, named string }{
	{"--osinfo debian11", ""},
	{"--osinfo ubuntu22.04 --boot uefi --graphics spice", ""},
	{"--osinfo rhel9.0 --controller scsi,model=virtio-scsi --watchdog default --panic default --vcpus sockets=1,cores=2", ""},
	{"--osinfo win11 --boot uefi --tpm default --graphics spice --sound default", ""},
	{"--osinfo win2k19 --graphics vnc --metadata genid_enable=yes --disk device=cdrom", ""},
	{"--osinfo winxp --graphics vnc --disk device=floppy", ""},
	{"--osinfo freebsd13.0 --arch i686", ""},
	{"--osinfo debian11 --arch aarch64 --graphics vnc", ""},
	{"--osinfo debian11 --arch ppc64le", ""},
	{"--osinfo fedora36 --video virtio,accel3d=yes --graphics spice,listen=none,gl.enable=yes", "accel3d graphics/gl"},
	{"--osinfo debian11 --graphics vnc,port=5917,listen=0.0.0.0 --serial file,path=/root/serial", "5917 0.0.0.0 serial console"},
	{"--osinfo debian11 --disk /root/cd.iso,device=cdrom,bus=usb --disk /root/cd.iso,device=cdrom", "USB medium"},
	{"--osinfo debian11 --network default,target=web0 --xml ./devices/interface/bandwidth/inbound/@floor=200", "web0 floor"},
	{"--osinfo debian11 --network bridge=virbr0,virtualport.type=openvswitch --xml ./devices/interface/vlan/tag/@id=7", "interfaceid"},
	{"--osinfo debian11 --filesystem /root,root --vsock cid.auto=yes --memorybacking hugepages=on --vcpus 1,cpuset=0", "filesystem vsock hugepages cpuset"},
}

func TestLibvirtAcceptsFilteredGuests(t *testing.T) {
	t.Parallel()
	h := startLibvirtHost(t, "hv")
	harness.Need(t, "virt-install", "qemu-system-aarch64", "qemu-system-ppc64")
	conn, err := hypervisor.Connect(t.Context(), h.uri())
	h.check(err)
	defer conn.Close()
	h.shell("truncate -s 1M disk.raw cd.iso")
	h.write("/var/lib/usbutils/usb.ids", "") // virt-install opens it, and the host has a /var of its own
	for _, c := range installations {
		printed := h.shell("virt-install --quiet --connect qemu:///system --virt-type qemu --name web --memory 4096 --import --check all=off " +
			"--disk /root/disk.raw --print-xml " + c.options + " >printed.xml; virsh --quiet define printed.xml")
		built := h.rebuild(conn, h.virsh("dumpxml", "--inactive", "web"))
		named, parts := strings.Join(built.Omitted, "; "), strings.Fields(c.named)
		complete := len(parts) == len(built.Omitted)
		for _, part := range parts {
			complete = complete && harness.Contains(named, part)
		}
		out, err := h.tryVirsh("define", "--validate", h.write("built.xml", built.XML))
		if err == nil {
			err = conn.Validate(t.Context(), built.XML)
		}
		if err != nil || !complete {
			t.Errorf("%s: %v %s%s; left out: %s", c.options, err, printed, out, named)
		}
		h.virsh("undefine", "--nvram", "web")
	}
}

// rebuild passes a definition through the filter, with its first disk protected and with UEFI variables.
func (h *libvirtHost) rebuild(conn *hypervisor.Conn, stored string) definition.Domain {
	h.t.Helper()
	d, err := definition.Parse(stored)
	h.check(err)
	o := definition.Options{
		Disks:    map[string]definition.Source{d.Disks[0].Target: {Export: "vms/web/disk", Socket: harness.UnitSocket}},
		Networks: map[string]definition.Network{}, Variables: harness.FileOf(h.t, "/usr/share/OVMF/OVMF_VARS_4M.fd"),
	}
	for _, card := range d.Interfaces {
		o.Networks[card.Network.Name] = card.Network
	}
	o.Capabilities, err = conn.DomainCapabilities(h.t.Context(), hypervisor.Platform{Type: d.Type, Arch: d.Arch, Machine: d.Machine})
	h.check(err)
	o.Loaders, err = conn.Files().Sizes(h.t.Context(), definition.Loaders(o.Capabilities))
	h.check(err)
	built, err := d.Build(o)
	h.check(err)
	return built
}

// redefineWeb changes the definition of the domain web with a script of sed's.
func (h *libvirtHost) redefineWeb(script string) {
	h.t.Helper()
	h.shell(fmt.Sprintf("virsh dumpxml --inactive web | sed -E %q >changed.xml; virsh define changed.xml", script))
}

func TestLibvirtFirmwareFitsTheVariables(t *testing.T) {
	t.Parallel()
	east, first, second := guestAtTwoHosts(t, true)
	first.virsh("destroy", "web")
	second.guestSays(east, 0, "started", "start", "vms/web")
	second.virsh("destroy", "web")
	second.redefineWeb("s/_4M//")
	second.virsh("start", "--paused", "--reset-nvram", "web")
	second.must(east, "guest", "sync", "web")
	second.virsh("destroy", "web")

	first.shell("mkdir ovmf; cp -a /usr/share/OVMF/*_4M* ovmf; mount --bind ovmf /usr/share/OVMF") // as Debian 13 has it
	first.guestSays(east, 3, "no UEFI firmware for the guest's 131072 bytes", "start", "vms/web")
	first.shell("umount /usr/share/OVMF")
	first.guestSays(east, 0, "started", "start", "vms/web")
	first.check(harness.Unless(harness.Contains(first.virsh("dumpxml", "web"), "OVMF_CODE.fd"), "the earlier definition has kept its larger firmware"))
}

func TestLibvirtTPMThatCannotBeStored(t *testing.T) {
	t.Parallel()
	const device = `<tpm><backend type='passthrough'><device path='/root/tpm'/></backend></tpm>`
	east, first, second := guestAtTwoHosts(t, false)
	first.define(libvirtDomain{name: "db", devices: device})
	first.guestSays(east, 2, "its TPM is a device", "protect", "db", "vms/db")
	first.redefineWeb("s,</devices>," + device + "&,")
	first.must(east, "guest", "sync", "web")
	first.virsh("destroy", "web")
	second.guestSays(east, 0, "its TPM is a device", "start", "vms/web")
}
