package guest

import (
	"encoding/xml"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/device"
	"tidemark/internal/guest/hypervisor"
)

func TestCheckLooksForAllThatADefinitionNames(t *testing.T) {
	files := []string{"/here", linksFolder + "br0/bridge/bridge_id", linksFolder + "br0/ifindex", linksFolder + "ovs0/ifindex"}
	has := supplies{
		version: 9_000_000, filters: map[string][]string{"whole": {"part"}, "part": nil, "broken": {"part", "gone"}},
		lacks: func(file string) bool { return !slices.Contains(files, file) },
	}
	for name, text := range map[string]string{
		"nat": `<bridge name='virbr0'/><portgroup name='dmz'/>`, "stopped": "",
		"ovs":    `<forward mode='bridge'/><bridge name='ovs0'/><virtualport type='openvswitch'/>`,
		"hollow": `<forward mode='bridge'/><bridge name='br9'/>`,
	} {
		n := hypervisor.Network{Active: text != ""}
		if err := n.Unmarshal("<network><name>" + name + "</name>" + text + "</network>"); err != nil {
			t.Fatal(err)
		}
		has.networks = append(has.networks, n)
	}
	card := func(kind, source, more string) string {
		return "<interface type='" + kind + "'><source " + source + "/>" + more + "</interface>"
	}
	const vlan, port = "<vlan><tag id='5'/></vlan>", "<virtualport type='openvswitch'/>"
	for _, c := range [][2]string{
		{"<loader>/here</loader><nvram>/made/later</nvram>", ""},
		{"<loader>/a</loader><nvram template='/b'/><kernel>/c</kernel>", "/a /b /c"},
		{"<disk><source file='/a'/></disk><disk><source dev='/b'/></disk><filesystem><source dir='/c'/></filesystem>", "/a /b /c"},
		{"<disk><source file='/a' startupPolicy='optional'/></disk><disk><source dev='" + device.LinksDefault + "/vms/a/vda'/></disk>", ""},
		{"<serial type='file'><source path='/a'/></serial><channel type='unix'><source mode='bind' path='/b'/></channel>", ""},
		{"<serial type='dev'><source path='/a'/></serial><rng><backend>/b</backend></rng>", "/a /b"},
		{"<hostdev><source><address bus='0x1a' slot='0x00' function='0x1'/></source></hostdev>", "0000:1a:00.1"},
		{card("network", "network='nat' portgroup='dmz'", "<filterref filter='whole'/>"), ""},
		{card("network", "network='nat' portgroup='lan'", ""), `port group "lan"`},
		{card("network", "network='nat'", "<filterref filter='broken'/>"), `filter "gone"`},
		{card("network", "network='nat'", vlan), "VLANs"},
		{card("network", "network='nat'", port), "ports of the type"},
		{card("network", "network='ovs'", vlan), ""},
		{card("network", "network='stopped'", ""), "a started network"},
		{card("network", "network='hollow'", ""), `bridge "br9"`},
		{card("bridge", "bridge='br0'", ""), ""},
		{card("bridge", "bridge='br0'", vlan), "libvirt 11.0.0"},
		{card("bridge", "bridge='br0'", port), "Open vSwitch"},
		{card("bridge", "bridge='ovs0'", port+vlan), ""},
		{card("bridge", "bridge='ovs0'", ""), "Linux bridge"},
		{card("direct", "dev='eth9'", ""), "eth9"},
	} {
		var n needs
		err := xml.Unmarshal([]byte("<domain><os>"+c[0]+"</os><devices>"+c[0]+"</devices></domain>"), &n)
		if got := strings.Join(has.missing(n), " "); err != nil || !strings.Contains(got, c[1]) || c[1] == "" && got != "" {
			t.Errorf("%s lacks %q, want %q: %v", c[0], got, c[1], err)
		}
	}
}
