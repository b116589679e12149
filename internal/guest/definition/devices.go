package definition

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
)

// reconnectSeconds is how long qemu holds a guest's requests while its NBD server is away.
const reconnectSeconds = 300

// Source says how a host reaches an image: as a device, or as an export at a socket.
type Source struct {
	Device    string
	Export    string
	Socket    string
	Reconnect bool // libvirt has <reconnect> for NBD from version 9.2
}

// Attach returns disk with s as its source. What the guest sees of the disk stays.
func (s Source) Attach(disk libvirtxml.DomainDisk) (libvirtxml.DomainDisk, error) {
	var attached libvirtxml.DomainDisk
	text, err := disk.Marshal()
	if err != nil {
		return attached, err
	}
	e, err := parseXML(text)
	if err != nil {
		return attached, err
	}
	s.attach(e)
	err = attached.Unmarshal(e.String())
	return attached, err
}

// attach gives a <disk> element s as its source, and the driver's settings that an image needs.
func (s Source) attach(disk *element) {
	disk.remove("source", "backingStore", "mirror", "auth", "encryption")
	driver := disk.ensure("driver")
	driver.remove("metadata_cache")
	// Always raw: the header of any other format can name a file of the host.
	settings := map[string]string{"name": "qemu", "type": "raw", "cache": "none", "io": "", "copy_on_read": "", "discard_no_unref": ""}
	for name, value := range settings { // an empty value removes the attribute
		driver.set(name, value)
	}
	if disk.child("readonly") == nil {
		driver.set("discard", cmp.Or(driver.get("discard"), "unmap"))
	}

	if s.Device != "" {
		disk.set("type", "block")
		disk.add(newElement("source", "dev", s.Device))
		return
	}
	server := newElement("host", "transport", "unix", "socket", s.Socket)
	source := newElement("source", "protocol", "nbd", "name", s.Export).add(server)
	if s.Reconnect {
		source.add(newElement("reconnect", "delay", strconv.Itoa(reconnectSeconds)))
	}
	disk.set("type", "network")
	disk.add(source)
}

// detach removes a stored device's references to its old host, such as the file of a serial port. The allow-list would
// otherwise remove the whole device, and the guest would lose that hardware. detach runs before the allow-list is
// applied, so safety does not depend on it.
func detach(e *element, omitted *omissions) {
	source := e.child("source")
	// replace gives the device the harmless type, unless it has that or another allowed one.
	replace := func(harmless string, allowed ...string) {
		if kind := e.get("type"); kind != harmless && !slices.Contains(allowed, kind) {
			omitted.add("the host's side of devices/" + describe(e))
			e.set("type", harmless)
			e.remove("source", "protocol")
		}
	}
	switch e.name {
	case "disk":
		location := cmp.Or(source.get("file"), source.get("dev"), source.get("name"), source.get("volume"), source.get("dir"))
		if location != "" {
			e.ensure("medium") // tells attachDisks that the drive was not empty
		}
		omitted.drop(source, "devices/disk/source", "the guest gets an image as it is", "encryption", "slices")
	case "serial", "console", "parallel":
		replace("pty", "null", "vc")
	case "audio":
		replace("none", "spice")
	case "channel":
		// Such a channel forwards a network port. It gets a type for which the allow-list removes it.
		if e.child("target").get("type") != "virtio" {
			e.set("type", "guestfwd")
			return
		}
		replace("unix", "pty", "spicevmc", "spiceport", "qemu-vdagent")
		if kind := e.get("type"); kind == "unix" || kind == "pty" {
			path := source.get("path")
			chosenByUser := kind == "unix" && path != "" && !strings.Contains(path, "/qemu/channel/")
			if chosenByUser {
				omitted.add(fmt.Sprintf("devices/channel/source path=%.80q", path))
			}
			e.remove("source") // libvirt chooses one
		}
	}
}

func storedDisk(e *element) Disk {
	kind := e.get("device")
	return Disk{Target: e.child("target").get("dev"), Removable: kind == "cdrom" || kind == "floppy"}
}

// attachDisks gives each disk among the devices its source from sources, by target. A CD or floppy drive without a
// source stays as an empty drive, unless it is on USB. Any other disk without a source is removed. omitted gets what
// was removed or changed.
func attachDisks(devices *element, sources map[string]Source, omitted *omissions) {
	devices.children = slices.DeleteFunc(devices.children, func(e *element) bool {
		if e.name != "disk" {
			return false
		}
		disk := storedDisk(e)
		loaded := e.child("medium") != nil
		e.remove("medium")
		source, found := sources[disk.Target]
		driver := e.ensure("driver").clone() // as it was stored

		switch {
		case found:
			source.attach(e)
			omitted.compare(driver, e.child("driver"), "devices/disk/driver", "name", "type", "cache", "io", "copy_on_read", "discard_no_unref")
		case disk.Removable && e.child("target").get("bus") == "usb":
			omitted.add("disk " + disk.Target + " (a USB drive cannot be empty)")
			return true
		case disk.Removable:
			e.set("type", "file")
			e.remove("driver")
			e.add(newElement("driver", "name", "qemu", "type", "raw"))
			omitted.compare(driver, e.child("driver"), "devices/disk/driver", slices.Sorted(maps.Keys(driver.attrs))...)
			if loaded {
				omitted.add("the medium in drive " + disk.Target)
			}
		default:
			omitted.add("disk " + disk.Target + " (not an image of this directory)")
			return true
		}
		return false
	})
}

// NetworkKind is libvirt's type of an interface.
type NetworkKind string

// The kinds of networks that a guest can be attached to.
const (
	Virtual NetworkKind = "network" // a network of libvirt's; also the zero value's meaning
	Bridge  NetworkKind = "bridge"  // a bridge of the host
	Direct  NetworkKind = "direct"  // macvtap on a device of the host
)

// attribute returns the attribute of <source> that holds the name.
func (k NetworkKind) attribute() string {
	if k == Direct {
		return "dev"
	}
	return string(k)
}

// Network is something on a host that an interface is attached to.
type Network struct {
	Kind NetworkKind
	Name string
	// Plain marks a simple bridge, such as a drill's, where the stored VLANs, port groups and filters do not apply.
	Plain bool
	// Filter names a network filter of the host for interfaces on a plain network.
	Filter string
}

func storedNetwork(e *element) Network {
	kind := NetworkKind(e.get("type"))
	source := e.child("source")
	if source.get("network") != "" { // a running domain shows the bridge that its network uses as the type
		kind = Virtual
	}
	return Network{Kind: kind, Name: source.get(kind.attribute())}
}

// attachNetworks attaches each interface to the host's network for its stored one, and drops what does not apply there.
func attachNetworks(devices *element, networks map[string]Network, omitted *omissions) error {
	const path = "devices/interface"
	for _, e := range devices.all("interface") {
		from := storedNetwork(e)
		old := e.child("source")
		to, found := networks[from.Name]
		if !found {
			return fault.New(fault.NotFound, "the guest was attached to %.60q: map that to a network of this host", from.Name)
		}

		kind := cmp.Or(to.Kind, Virtual)
		source := newElement("source", kind.attribute(), to.Name)
		switch {
		// These settings do not apply on a plain bridge, such as a drill's. They are not added to omitted, because a
		// drill's report already says that it does not try the real networks.
		case to.Plain:
			e.remove("vlan", "virtualport", "filterref", "port", "bandwidth")
			if to.Filter != "" {
				e.add(newElement("filterref", "filter", to.Filter))
			}
		case kind == Direct:
			source.set("mode", cmp.Or(old.get("mode"), "bridge"))
			omitted.drop(e, path, "not with macvtap", "vlan", "virtualport", "filterref", "port", "mtu")
		case kind == Virtual:
			source.set("portgroup", old.get("portgroup"))
		}
		if kind != from.Kind {
			omitted.drop(e, path, "not on this network", "virtualport")
		}

		omitted.compare(old, source, path+"/source", "portgroup", "mode")
		e.set("type", string(kind))
		e.remove("source")
		e.add(source)
	}
	return nil
}

// listenOnLoopback makes a <graphics> element listen only on 127.0.0.1, at a port that libvirt chooses.
func listenOnLoopback(screen *element, omitted *omissions) {
	old := screen.child("listen")
	address := cmp.Or(old.get("address"), screen.get("listen"), "localhost")
	if address != "127.0.0.1" && address != "localhost" {
		omitted.add(attribute("devices/graphics", "listen", address) + " (it listens on 127.0.0.1)")
	}
	for _, name := range []string{"port", "tlsPort"} {
		if port, _ := strconv.Atoi(screen.get(name)); port > 0 && screen.get("autoport") != "yes" {
			omitted.add(attribute("devices/graphics", name, screen.get(name)) + " (libvirt chooses one)")
		}
		screen.set(name, "")
	}
	screen.set("autoport", "")
	screen.set("listen", "")
	screen.remove("listen")

	// A screen that had no port gets none: every user of the host could connect to it.
	if kind := old.get("type"); kind == "none" || kind == "socket" {
		screen.add(newElement("listen", "type", kind))
		return
	}
	screen.set("autoport", "yes")
	screen.add(newElement("listen", "type", "address", "address", "127.0.0.1"))
}
