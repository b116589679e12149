// Package definition builds a libvirt domain from a stored definition. It has no effects.
//
// A definition arrives by mirroring or from a backup, so it is not trusted: libvirt would open any file and run any
// program that it names, as root. [Parse] keeps only what allowed.txt lists, and [Definition.Build] then adds all that
// refers to the host from its [Options].
package definition

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
)

// nameBytesMax leaves room for what libvirt adds to a domain's name in the names of files.
const nameBytesMax = 200

// emulatorPattern matches the paths at which distributions install qemu.
var emulatorPattern = regexp.MustCompile(`^/usr/(bin|libexec)/(kvm|qemu-kvm|qemu-system-\w+)$`)

var uuidPattern = regexp.MustCompile(`^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$`)

// Definition is the allowed part of a stored definition. Its fields say what the guest needs of a host.
type Definition struct {
	Name, UUID          string
	Type, Arch, Machine string // as libvirt asks for them in a request for domain capabilities
	Memory              uint64 // in bytes
	VCPUs               uint
	CPU                 *libvirtxml.DomainCPU // nil if libvirt chooses
	Disks               []Disk
	Interfaces          []Interface
	UEFI, TPM           bool
	Agent               bool // it has the channel of qemu's guest agent
	Screen              bool // it has a video device
	// Unstored says why a record cannot hold the guest's TPM state or UEFI variables, and what to do. It is empty if it can.
	Unstored string

	root     *element
	firmware firmware
	emulator string // not trusted: only compared with the host's
	omitted  omissions
}

// Disk is a drive of a stored definition.
type Disk struct {
	Target    string // such as vda
	Removable bool   // a drive for CDs or floppies
}

// Interface is a network card of a stored definition.
type Interface struct {
	MAC     string
	Network Network // what it was attached to
}

// Parse reads a stored definition.
func Parse(stored string) (*Definition, error) {
	root, err := parseXML(stored)
	if err != nil {
		return nil, invalid("cannot be read: %v", err)
	}
	if root.name != "domain" {
		return nil, invalid("is not that of a libvirt domain")
	}

	d := &Definition{root: root, firmware: storedFirmware(root), Unstored: unstoredState(root)}
	if !d.firmware.uefi && d.firmware.loader != "" {
		d.omitted.add("os/loader")
	}
	devices := root.ensure("devices")
	d.emulator = devices.child("emulator").content()
	// Drop Tidemark's own metadata. Build adds the present ones, from Options.Metadata.
	metadata := root.ensure("metadata")
	metadata.children = slices.DeleteFunc(metadata.children, func(e *element) bool {
		return strings.HasPrefix(e.name, "{urn:tidemark:")
	})
	for _, device := range devices.children {
		detach(device, &d.omitted)
	}
	allowList().filter(root, "", &d.omitted)
	if err := d.summarize(); err != nil {
		return nil, err
	}
	return d, d.listDevices(root.ensure("devices"))
}

// summarize fills the exported fields that do not describe devices, from the filtered definition.
func (d *Definition) summarize() error {
	// Only these parts go through libvirtxml, which has its own demands on devices.
	var domain libvirtxml.Domain
	parts := newElement("domain").add(d.root.child("memory"), d.root.child("vcpu"), d.root.child("cpu"))
	if err := domain.Unmarshal(parts.String()); err != nil {
		return invalid("cannot be read: %v", err)
	}
	system := d.root.child("os").child("type")
	if system == nil || domain.Memory == nil {
		return invalid("lacks <memory>, or <os> with the type hvm")
	}

	d.Name = d.root.child("name").content()
	d.UUID = d.root.child("uuid").content()
	d.Type = cmp.Or(d.root.get("type"), "kvm")
	d.Arch = system.get("arch")
	d.Machine = system.get("machine")
	d.CPU = domain.CPU
	d.UEFI = d.firmware.uefi
	d.VCPUs = 1
	if domain.VCPU != nil {
		d.VCPUs = domain.VCPU.Value
	}

	// libvirt itself always writes KiB.
	shiftByUnit := map[string]int{"b": 0, "bytes": 0, "": 10, "k": 10, "kib": 10, "m": 20, "mib": 20, "g": 30, "gib": 30}
	shift, known := shiftByUnit[strings.ToLower(domain.Memory.Unit)]
	d.Memory = uint64(domain.Memory.Value) << shift
	if !known || uint64(domain.Memory.Value) > memoryMax>>shift {
		return invalid("asks for %d %s of memory", domain.Memory.Value, domain.Memory.Unit)
	}
	return nil
}

// memoryMax keeps sums of guests' memory from overflowing.
const memoryMax uint64 = 1 << 48

// listDevices fills the exported fields that describe devices. It fails if a disk has no target, or shares it with
// another.
func (d *Definition) listDevices(devices *element) error {
	targets := map[string]bool{}
	for _, e := range devices.children {
		switch e.name {
		case "disk":
			disk := storedDisk(e)
			if disk.Target == "" || targets[disk.Target] {
				return invalid("has a disk without a target of its own")
			}
			targets[disk.Target] = true
			d.Disks = append(d.Disks, disk)
		case "interface":
			d.Interfaces = append(d.Interfaces, Interface{MAC: e.child("mac").get("address"), Network: storedNetwork(e)})
		case "channel":
			d.Agent = d.Agent || e.child("target").get("name") == "org.qemu.guest_agent.0"
		case "video":
			d.Screen = d.Screen || e.child("model").get("type") != "none"
		case "tpm":
			d.TPM = true
		}
	}
	return nil
}

// Options is what a new domain takes from the host that will run it. It is trusted.
type Options struct {
	Name, UUID string // empty for the stored ones
	Metadata   string // the XML inside <metadata>

	// Capabilities are the host's for the definition's architecture and machine. They give the type of virtualization,
	// the emulator and the firmware. If they are nil, the type stays and libvirt chooses the emulator.
	Capabilities *libvirtxml.DomainCaps
	Variables    []byte            // the stored UEFI variables, if any: the firmware must match them
	Loaders      map[string]uint64 // the sizes of the host's files of UEFI firmware, see [Loaders]; needed only with variables
	Libvirt      uint64            // the host's version, such as 9_000_000; 0 for the latest

	Disks    map[string]Source  // by target; only images of the directory that is being started
	Networks map[string]Network // by the stored network's name; each one needs an entry
}

// Domain is a definition that is safe to give to libvirt.
type Domain struct {
	Name, UUID string
	XML        string
	Omitted    []string // what was left out, as printable text
}

// Build makes the domain for one host.
func (d *Definition) Build(o Options) (Domain, error) {
	built := Domain{Name: cmp.Or(o.Name, d.Name), UUID: strings.ToLower(cmp.Or(o.UUID, d.UUID))}
	if err := CheckName(built.Name); err != nil {
		return Domain{}, err
	}
	if !uuidPattern.MatchString(built.UUID) {
		return Domain{}, invalid("has no valid UUID")
	}

	root := d.root.clone()
	omitted := append(omissions(nil), d.omitted...)
	root.set("type", d.Type)
	root.ensure("name").text = built.Name
	root.ensure("uuid").text = built.UUID
	root.ensure("metadata").trusted = o.Metadata
	leaveOutAdditions(root, o, &omitted)
	d.useEmulator(root, o.Capabilities, &omitted)
	if err := d.firmware.install(root, o, &omitted); err != nil {
		return Domain{}, err
	}

	devices := root.child("devices")
	if err := attachNetworks(devices, o.Networks, &omitted); err != nil {
		return Domain{}, err
	}
	attachDisks(devices, o.Disks, &omitted)
	for _, screen := range devices.all("graphics") {
		listenOnLoopback(screen, &omitted)
	}
	built.XML = root.String()
	built.Omitted = omitted
	return built, nil
}

// useEmulator gives the domain the host's emulator and type of virtualization. host is nil if they are not known.
func (d *Definition) useEmulator(root *element, host *libvirtxml.DomainCaps, omitted *omissions) {
	unusual := d.emulator != "" && !emulatorPattern.MatchString(d.emulator)
	if unusual && (host == nil || host.Path != d.emulator) {
		omitted.add(attribute("devices/emulator", textField, d.emulator) + " (the guest gets this host's)")
	}
	if host == nil {
		return
	}
	root.set("type", cmp.Or(host.Domain, root.get("type")))
	omitted.compare(d.root, root, "domain", "type")
	if host.Path != "" {
		root.child("devices").ensure("emulator").text = host.Path
	}
	if cpu := root.child("cpu"); host.Domain == "qemu" && cpu.get("mode") == "host-passthrough" {
		cpu.set("mode", "maximum")
		omitted.drop(cpu, "cpu", "this host has no KVM", "cache", "maxphysaddr")
		omitted.add("cpu mode=\"host-passthrough\" (this host has no KVM)")
	}
}

// CheckName refuses a domain's name that is not safe in a path, in a command or on a terminal.
func CheckName(name string) error {
	unsafe := func(r rune) bool { return r == '/' || !unicode.IsGraphic(r) }
	badLength := name == "" || len(name) > nameBytesMax
	badStart := strings.HasPrefix(name, ".") || strings.HasPrefix(name, "-")
	if badLength || badStart || strings.ContainsFunc(name, unsafe) {
		return fault.New(fault.Usage, "%.60q cannot be a guest's name: use 1 to %d bytes of printable text without '/' that begins with neither '.' nor '-'",
			name, nameBytesMax)
	}
	return nil
}

func invalid(format string, args ...any) error {
	return fault.New(fault.Corrupt, "the stored definition "+format, args...)
}
