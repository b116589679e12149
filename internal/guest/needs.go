package guest

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/lists"
	"tidemark/internal/device"
	"tidemark/internal/guest/hypervisor"
)

const (
	// linksFolder has a folder for each network device of a host.
	linksFolder = "/sys/class/net/"
	openVSwitch = "openvswitch"
	// bridgeVLANsSince is the first libvirt that sets VLANs on a bridge of Linux.
	bridgeVLANsSince hypervisor.Version = 11_000_000
)

// needs are the parts of a definition that can name something of its host. libvirt looks for those only at a start.
type needs struct {
	Loader string `xml:"os>loader"`
	NVRAM  struct {
		Template string `xml:"template,attr"`
	} `xml:"os>nvram"`
	Kernel  string   `xml:"os>kernel"`
	Initrd  string   `xml:"os>initrd"`
	DTB     string   `xml:"os>dtb"`
	Tables  []string `xml:"os>acpi>table"`
	Devices struct {
		All []neededDevice `xml:",any"`
	} `xml:"devices"`
}

// neededDevice has the fields of all kinds of devices.
type neededDevice struct {
	XMLName xml.Name
	Type    string `xml:"type,attr"`
	Source  struct {
		File      string `xml:"file,attr"`
		Dev       string `xml:"dev,attr"`
		Dir       string `xml:"dir,attr"`
		Path      string `xml:"path,attr"`
		Evdev     string `xml:"evdev,attr"`
		Mode      string `xml:"mode,attr"`
		Policy    string `xml:"startupPolicy,attr"`
		Network   string `xml:"network,attr"`
		Bridge    string `xml:"bridge,attr"`
		PortGroup string `xml:"portgroup,attr"`
		Address   struct {
			Domain   string `xml:"domain,attr"`
			Bus      string `xml:"bus,attr"`
			Slot     string `xml:"slot,attr"`
			Function string `xml:"function,attr"`
			UUID     string `xml:"uuid,attr"`
		} `xml:"address"`
	} `xml:"source"`
	ROM struct {
		File string `xml:"file,attr"`
	} `xml:"rom"`
	Backend string    `xml:"backend"` // of a random number generator
	VLAN    *struct{} `xml:"vlan"`
	Port    struct {
		Type string `xml:"type,attr"`
	} `xml:"virtualport"`
	Filter struct {
		Name string `xml:"filter,attr"`
	} `xml:"filterref"`
}

// supplies are what a host has.
type supplies struct {
	version  hypervisor.Version
	networks []hypervisor.Network
	filters  map[string][]string // with the filters that each includes
	lacks    func(file string) bool
}

// missing names all that a definition needs and the host lacks.
func (has supplies) missing(n needs) (all []string) {
	files := append([]string{n.Loader, n.NVRAM.Template, n.Kernel, n.Initrd, n.DTB}, n.Tables...)
	for _, d := range n.Devices.All {
		files = append(files, d.file(), d.ROM.File, d.Backend)
		if d.XMLName.Local == "interface" {
			all = append(all, has.missingPortGroup(d), has.missingNetwork(d), has.missingFilter(d.Filter.Name))
		}
	}
	for _, file := range files {
		file = strings.TrimSpace(file)
		if path.IsAbs(file) && has.lacks(file) {
			all = append(all, file)
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(s string) bool { return s == "" })
}

// file returns the path that must exist at the host before a domain with this device can start, or "" if there is none.
func (d neededDevice) file() string {
	number := func(text string) uint64 {
		n, _ := strconv.ParseUint(text, 0, 32) // libvirt has validated it, and takes a missing one for 0
		return n
	}
	source, address := d.Source, d.Source.Address
	switch {
	case source.Policy == "optional":
		return ""
	case strings.HasPrefix(source.Dev, device.LinksDefault+"/"): // the hook maps Tidemark's devices
		return ""
	case address.UUID != "":
		return "/sys/bus/mdev/devices/" + address.UUID + "/uevent"
	case address.Slot != "":
		return fmt.Sprintf("/sys/bus/pci/devices/%04x:%02x:%02x.%x/uevent",
			number(address.Domain), number(address.Bus), number(address.Slot), number(address.Function))
	case d.Type == "dev", source.Mode == "connect", source.Mode == "client":
		return source.Path
	default:
		return cmp.Or(source.File, source.Dev, source.Dir, source.Evdev)
	}
}

// networkOf returns an interface's network and port group, or their zero values.
func (has supplies) networkOf(card neededDevice) (hypervisor.Network, libvirtxml.NetworkPortGroup) {
	network, _ := lists.Find(has.networks, func(n hypervisor.Network) bool { return n.Name == card.Source.Network })
	group, _ := lists.Find(network.PortGroups, func(g libvirtxml.NetworkPortGroup) bool {
		return g.Name == card.Source.PortGroup || (card.Source.PortGroup == "" && g.Default == "yes")
	})
	return network, group
}

// missingPortGroup names the port group that a card asks for, if its network exists and lacks it. Otherwise it returns "".
func (has supplies) missingPortGroup(card neededDevice) string {
	network, group := has.networkOf(card)
	if network.Name != "" && card.Source.PortGroup != "" && group.Name == "" {
		return fmt.Sprintf("the port group %q in the network %q", card.Source.PortGroup, network.Name)
	}
	return ""
}

// missingNetwork names what the host lacks to connect a card, or returns "".
func (has supplies) missingNetwork(card neededDevice) string {
	network, group := has.networkOf(card)
	switch {
	case card.Type == "bridge":
		return has.missingBridge(card.Source.Bridge, card.Port.Type == openVSwitch, card.VLAN != nil)
	case card.Type == "direct" && has.lacks(linksFolder+card.Source.Dev+"/ifindex"):
		return fmt.Sprintf("the network device %q", card.Source.Dev)
	case card.Type != "network":
	case !network.Active:
		return fmt.Sprintf("a started network %q", card.Source.Network)
	case network.Bridge == nil: // it hands out devices of the host
	case network.Forward != nil && network.Forward.Mode == "bridge":
		switched := card.Port.Type == openVSwitch || network.VirtualPort != nil || group.VirtualPort != nil
		return has.missingBridge(network.Bridge.Name, switched, card.VLAN != nil)
	case card.VLAN != nil:
		return fmt.Sprintf("support for VLANs in the network %q", network.Name)
	case card.Port.Type != "":
		return fmt.Sprintf("support for ports of the type %s in the network %q", card.Port.Type, network.Name)
	}
	return ""
}

// missingBridge describes what the host lacks to attach a network card to the named bridge, or returns "" if it lacks
// nothing. It looks in sysfs to tell a Linux bridge from an Open vSwitch bridge, because libvirt does not distinguish
// them.
func (has supplies) missingBridge(name string, needsOpenVSwitch, needsVLAN bool) string {
	isLinuxBridge := !has.lacks(linksFolder + name + "/bridge/bridge_id")
	switch {
	case needsOpenVSwitch:
		if isLinuxBridge || has.lacks(linksFolder+name+"/ifindex") {
			return fmt.Sprintf("an Open vSwitch bridge %q", name)
		}
	case !isLinuxBridge:
		return fmt.Sprintf("a Linux bridge %q", name)
	case needsVLAN && has.version < bridgeVLANsSince:
		return fmt.Sprintf("libvirt %s, for a VLAN on the Linux bridge %q", bridgeVLANsSince, name)
	}
	return ""
}

// missingFilter names the first filter that the host lacks, among a network filter and those that it includes, or returns
// "". The recursion ends because libvirt refuses filters that include themselves.
func (has supplies) missingFilter(name string) (missing string) {
	included, found := has.filters[name]
	if !found && name != "" {
		return fmt.Sprintf("the network filter %q", name)
	}
	for _, inner := range included {
		missing = cmp.Or(missing, has.missingFilter(inner))
	}
	return missing
}
