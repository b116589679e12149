package definition

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"libvirt.org/go/libvirtxml"
)

var debian = []string{"/usr/share/OVMF/OVMF_CODE_4M.ms.fd", "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_CODE_4M.fd"}

// The sizes of the files of OVMF's two layouts.
const (
	variables2M, code2M = 128 << 10, 1920 << 10
	variables4M, code4M = 528 << 10, 3568 << 10
)

func thisHost() Options {
	return Options{
		Capabilities: &libvirtxml.DomainCaps{
			Domain: "kvm", Path: "/new/qemu", OS: &libvirtxml.DomainCapsOS{Loader: &libvirtxml.DomainCapsOSLoader{Values: debian}},
		},
		Variables: make([]byte, variables4M),
		Loaders:   map[string]uint64{debian[0]: code4M, debian[1]: code4M, debian[2]: code4M},
		Disks:     map[string]Source{"vda": {Export: "vms/web/vda", Socket: "/new/nbd"}, "sda": {Device: "/new/sda"}},
		Networks:  map[string]Network{"default": {Name: "default"}, "br0": {Kind: Bridge, Name: "br0"}},
	}
}

func build(stored string, o Options) (Domain, error) {
	d, err := Parse(stored)
	if err != nil {
		return Domain{}, err
	}
	return d.Build(o)
}

func sample(t testing.TB, name string) string {
	text, err := os.ReadFile("testdata/" + name + ".xml")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// minimal returns a small definition with more XML in one of its elements.
func minimal(parent, xml string) string {
	const base = `<domain type='kvm' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'><name>a</name>
		<uuid>6f1c7c52-1d0b-4a53-9d4e-0a8c3f6b2e11</uuid><memory>1024</memory><os><type machine='q35'>hvm</type></os><devices>
		<disk><target dev='vda'/></disk><interface type='network'><source network='default'/></interface></devices></domain>`
	return strings.Replace(base, "</"+parent+">", xml+"</"+parent+">", 1)
}

func TestOrdinaryGuestStaysTheSameMachine(t *testing.T) {
	for _, name := range []string{"linux", "windows"} {
		stored := sample(t, name)
		built, err := build("\ufeff"+strings.ReplaceAll(stored, "\n", "\r\n"), thisHost())
		if err != nil || len(built.Omitted) > 0 {
			t.Fatalf("%s: %v; omitted %q", name, err, built.Omitted)
		}
		var want, got libvirtxml.Domain
		moved := strings.NewReplacer("/old/", "/new/", "/usr/libexec/qemu-kvm", "/new/qemu", "<backingStore/>", "").Replace(stored)
		if want.Unmarshal(moved) != nil || got.Unmarshal(built.XML) != nil {
			t.Fatalf("cannot parse %s", built.XML)
		}
		if name == "windows" && !strings.Contains(got.Metadata.XML, "microsoft.com/win/11") {
			t.Errorf("virt-manager no longer knows the system: %s", got.Metadata.XML)
		}
		got.Metadata, want.OS.NVRam = want.Metadata, nil // libvirt chooses that file
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestNeedsOfAGuest(t *testing.T) {
	d, err := Parse(sample(t, "windows"))
	if err != nil {
		t.Fatal(err)
	}
	if d.Memory != 4<<30 || d.VCPUs != 4 || !d.UEFI || !d.TPM || d.Agent || !d.Screen ||
		!slices.Equal(d.Disks, []Disk{{Target: "sda"}, {Target: "sdb", Removable: true}}) ||
		!slices.Equal(d.Interfaces, []Interface{{"52:54:00:aa:bb:cc", Network{Kind: Virtual, Name: "default"}}}) {
		t.Errorf("%+v", d)
	}
}

// In each case, "evil" marks what must not reach libvirt. A case names nothing if this host supplies that part anyway.
var hostile = []struct{ parent, xml, named string }{
	{"os", `<kernel>/evil</kernel><initrd>/evil</initrd><cmdline>evil</cmdline>`, "os/initrd"},
	{"os", `<acpi><table type='slic'>/evil</table></acpi>`, "os/acpi"},
	{"os", `<loader type='rom'>/evil</loader>`, "os/loader"},
	{"os", `<loader type='pflash'>/evil</loader><nvram template='/evil'>/evil</nvram>`, "os/loader"},
	{"domain", `<os><type>hvm</type><kernel>/evil</kernel></os>`, "os"},
	{"domain", `<name>evil</name>`, "name"},
	{"domain", `<devices><interface type='bridge'><source bridge='evil'/></interface></devices>`, "devices"},
	{"domain", `<qemu:commandline><qemu:arg value='evil'/></qemu:commandline>`, "qemu:commandline"},
	{"domain", `<cpu xmlns='urn:evil'/>`, "cpu"},
	{"domain", `<bootloader>/evil</bootloader>`, "bootloader"},
	{"domain", `<seclabel type='static' model='dac'><label>evil</label></seclabel>`, "seclabel"},
	{"domain", `<seclabel type='none' model='evil'/>`, "seclabel"},
	{"domain", `<sysinfo type='fwcfg'><entry name='opt/a' file='/evil'/></sysinfo>`, "fwcfg"},
	{"domain", `<sysinfo type='smbios'><system><entry name='sku' file='/evil'/></system></sysinfo>`, "entry file"},
	{"domain", `<cpu><model>qemu64,evil=on</model></cpu>`, "cpu/model"},
	{"domain", `<features><hyperv><vendor_id state='on' value='a,evil'/></hyperv></features>`, "vendor_id"},
	{"domain", `<clock offset='timezone' timezone='../../evil'/>`, "timezone"},
	{"domain", `<metadata><t:guest xmlns:t='urn:tidemark:guest:1' directory='evil'/></metadata>`, ""},
	{"devices", `<emulator>/evil</emulator>`, "emulator"},
	{"devices", `<disk type='file'><source file='/evil'/><target dev='vdb'/></disk>`, "disk vdb"},
	{"devices", `<disk type='network'><source protocol='nbd' name='vms/evil/vda'/><target dev='vdb'/></disk>`, "disk vdb"},
	{"devices", `<disk device='cdrom'><source file='/evil'/><target dev='sdb'/></disk>`, "medium in drive sdb"},
	{"devices", `<hostdev type='pci'><source><address bus='evil'/></source></hostdev>`, "hostdev"},
	{"devices", `<filesystem><source dir='/evil'/></filesystem>`, "filesystem"},
	{"devices", `<interface type='ethernet'><script path='/evil'/></interface>`, "ethernet"},
	{"devices", `<interface type='user'><mac address='evil'/></interface>`, "user"},
	{"devices", `<serial type='file'><source path='/evil'/></serial>`, "serial"},
	{"devices", `<console type='pty' tty='/evil'><source path='/evil'/><log file='/evil'/></console>`, "console/log"},
	{"devices", `<channel type='unix'><source mode='connect' path='/evil'/><target type='virtio'/></channel>`, "channel/source"},
	{"devices", `<channel type='unix'><target type='virtio' name='../evil'/></channel>`, "channel/target"},
	{"devices", `<channel type='pty'><target type='guestfwd' address='evil'/></channel>`, "guestfwd"},
	{"devices", `<rng model='evil'><backend model='random'>/dev/sda</backend></rng>`, "rng"},
	{"devices", `<tpm model='evil'><backend type='passthrough'/></tpm>`, "tpm"},
	{"devices", `<tpm><backend type='emulator'><source path='/evil'/><encryption secret='evil'/></backend></tpm>`, "encryption"},
	{"devices", `<input type='evdev'><source dev='/evil'/></input>`, "evdev"},
	{"devices", `<graphics type='vnc' socket='/evil' listen='evil'><listen type='socket' socket='/evil'/></graphics>`, "listen"},
	{"devices", `<graphics type='spice'><listen type='address' address='evil'/><gl enable='yes' rendernode='/evil'/></graphics>`, "gl"},
	{"devices", `<audio id='1' type='file' path='/evil'/>`, "audio"},
	{"devices", `<memory model='nvdimm'><source><path>/evil</path></source></memory>`, "memory"},
	{"devices", `<shmem name='evil'/><vsock model='evil'/>`, "vsock"},
	{"disk", `<driver type='evil'/><source file='/evil'/><source file='/evil'/><backingStore><source file='/evil'/></backingStore>`, "driver type"},
	{"disk", `<serial>a,file=evil</serial>`, "serial"},
	{"interface", `<script path='/evil'/><rom file='/evil'/><backend tap='/evil'/><target dev='evil'/><source network='evil'/>`, "script"},
}

func TestHostileDefinitionIsStripped(t *testing.T) {
	for _, c := range hostile {
		built, err := build(minimal(c.parent, c.xml), thisHost())
		named := strings.Join(built.Omitted, "; ")
		if err != nil || strings.Contains(built.XML, "evil") || !strings.Contains(named, c.named) || c.named == "" && named != "" {
			t.Errorf("%s: %v; omitted %q from\n%s", c.xml, err, named, built.XML)
		}
	}
}

func TestUnusableDefinitionIsRefused(t *testing.T) {
	for _, c := range [][2]string{
		{"", "cannot be read"},
		{"<network/>", "not that of a libvirt domain"},
		{minimal("name", "/../../b"), "guest's name"},
		{minimal("name", "\nb"), "guest's name"},
		{minimal("uuid", "/.."), "UUID"},
		{minimal("type", "exe"), "hvm"},
		{minimal("memory", "000000000000000"), "of memory"},
		{`<!DOCTYPE d [<!ENTITY e SYSTEM "file:///evil">]>` + minimal("name", "&e;"), "entity"},
		{minimal("os", strings.Repeat("<a>", 99)), "nested"},
		{minimal("os", strings.Repeat(" ", definitionBytesMax)), "longer than"},
		{minimal("devices", "<disk><target dev='vda'/></disk>"), "target"},
		{minimal("devices", "<interface type='bridge'><source bridge='admin'/></interface>"), `"admin"`},
	} {
		if _, err := build(c[0], thisHost()); err == nil || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("got %v, want %q", err, c[1])
		}
	}
}

func TestAttachKeepsWhatTheGuestSees(t *testing.T) {
	var disk libvirtxml.DomainDisk
	if err := disk.Unmarshal(`<disk type='file'><driver type='qcow2' io='native'/><source file='/a'/><serial>s</serial></disk>`); err != nil {
		t.Fatal(err)
	}
	got, err := Source{Export: "vms/Tom's <db>/vda", Socket: "/nbd", Reconnect: true}.Attach(disk)
	if err != nil || got.Serial != "s" || got.Driver.Type != "raw" || got.Driver.IO != "" ||
		got.Source.Network.Name != "vms/Tom's <db>/vda" || got.Source.Network.Reconnect == nil {
		t.Errorf("%+v, %v", got, err)
	}
}

// FuzzBuild checks the output without the list: outside free text, only this host's values hold a path or an option.
func FuzzBuild(f *testing.F) {
	f.Add(sample(f, "linux"))
	f.Add(sample(f, "windows"))
	for _, c := range hostile {
		f.Add(minimal(c.parent, c.xml))
	}
	o := thisHost()
	ours := append([]string{"/new/qemu", "/new/nbd", "/new/sda", "vms/web/vda", "/dev/urandom", "/dev/random"}, debian...)
	free := []string{"name.", "title.", "description.", "entry.", "os.id", "graphics.passwd", "clock.timezone", "cell.cpus"}
	f.Fuzz(func(t *testing.T, stored string) {
		built, err := build(stored, o)
		if err != nil {
			return
		}
		root, err := parseXML(built.XML)
		if err != nil {
			t.Fatalf("%v\n%s", err, built.XML)
		}
		for queue := []*element{root}; len(queue) > 0; queue = append(queue[1:], queue[0].children...) {
			e := queue[0]
			_, tag := e.split()
			e.set("", e.text)
			for name, value := range e.attrs {
				if strings.ContainsAny(value, "/,=") && !slices.Contains(ours, value) && !slices.Contains(free, tag+"."+name) {
					t.Errorf("<%s> has %s=%q", tag, name, value)
				}
			}
		}
	})
}
