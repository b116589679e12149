package definition

import (
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/seeded"
)

// Each of these is valid for libvirt, and loses a part at a host with libvirt 9.0.
var trimmed = []struct{ parent, xml, gone, named string }{
	{"devices", `<video><model type='virtio'><acceleration accel3d='yes'/></model></video>`, "<acceleration", `accel3d="yes"`},
	{"devices", `<disk device='cdrom'><source file='/a'/><target dev='sdc' bus='usb'/></disk>`, "sdc", "USB drive"},
	{"devices", `<graphics type='vnc' port='5917' autoport='no' listen='::1'/>`, "5917", `port="5917"`},
	{"devices", `<channel type='spiceport'><source channel='a b'/><target type='virtio' name='a'/></channel>`, "<channel", "spiceport"},
	{"devices", `<watchdog model='ib700'/><watchdog model='itco' action='reset'/>`, "itco", `watchdog model="itco" (it needs libvirt 9.1)`},
	{"devices", `<tpm><backend type='emulator'><profile name='default-v1'/></backend></tpm>`, "profile", "default-v1"},
	{"interface", `<bandwidth><inbound floor='200'/></bandwidth>`, "<bandwidth", "floor"},
	{"interface", `<bandwidth><inbound average='900' floor='200'/></bandwidth><mtu size='9000'/><filterref filter='clean'/>`, "floor", "floor"},
	{"interface", `<target dev='web0'/><port isolated='yes'/>`, "web0", "web0"},
	{"interface", `<vlan><tag id='7'/></vlan><virtualport type='openvswitch'><parameters profileid='gold'/></virtualport>`, "<parameters", "gold"},
	{"devices", `<interface type='network'><source network='default' portgroup='first floor'/><rom file='/a'/></interface>`, "<rom", "rom file"},
	{"disk", `<driver cache='writeback' io='threads'/>`, "writeback", "writeback"},
	{"domain", `<cpu><topology sockets='1' clusters='1' cores='1' threads='1'/></cpu>`, "clusters", "clusters"},
	{"domain", `<cpu><topology sockets='1' clusters='2' cores='1' threads='1'/></cpu>`, "topology", "topology"},
	{"domain", `<features><ps2 state='off'/></features>`, "ps2", "ps2"},
	{"domain", `<clock offset='timezone' timezone='a.b'/>`, "timezone", "a.b"},
	{"domain", `<resource><partition>/gold</partition></resource>`, "resource", "/gold"},
	{"domain", `<metadata><o:owner xmlns:o='urn:other'>Zoë</o:owner></metadata>`, "owner", "metadata/owner"},
	{"os", `<loader type='pflash' stateless='yes'/>`, "stateless", "stateless"},
}

func TestWhatIsLeftOutIsNamed(t *testing.T) {
	o := thisHost()
	o.Libvirt = 9_000_000
	for _, c := range trimmed {
		built, err := build(minimal(c.parent, c.xml), o)
		if named := strings.Join(built.Omitted, "; "); err != nil || strings.Contains(built.XML, c.gone) || !strings.Contains(named, c.named) {
			t.Errorf("%s: %v; omitted %q from\n%s", c.xml, err, named, built.XML)
		}
	}
}

func TestImplicitWatchdogTellsTheVersion(t *testing.T) {
	o := thisHost()
	o.Libvirt = 9_001_000
	for stored, later := range map[string]bool{minimal("devices", `<watchdog model='itco'/>`): true, minimal("devices", ""): false} {
		d, err := Parse(stored)
		if err != nil {
			t.Fatal(err)
		}
		if built, err := d.Build(o); err != nil || strings.Contains(built.XML, "itco") != later || (d.Libvirt(o.Libvirt) == o.Libvirt) != later {
			t.Errorf("written by libvirt %d: %v\n%s", d.Libvirt(o.Libvirt), err, built.XML)
		}
	}
}

// walk visits the elements below e, parents first.
func walk(e *element, path string, visit func(e *element, path string)) {
	for _, child := range e.children {
		_, name := child.split()
		visit(child, path+name)
		walk(child, path+name+"/", visit)
	}
}

// randomDomain adds some of the tests' parts to a definition, and then removes or changes a few attributes.
func randomDomain(t *testing.T, random *rand.Rand, base string) *element {
	for range 1 + random.IntN(4) {
		a, b := trimmed[random.IntN(len(trimmed))], hostile[random.IntN(len(hostile))]
		base = strings.Replace(base, "</"+a.parent+">", a.xml+"</"+a.parent+">", 1)
		base = strings.Replace(base, "</"+b.parent+">", b.xml+"</"+b.parent+">", 1)
	}
	root, err := parseXML(base)
	if err != nil {
		t.Fatal(err)
	}
	walk(root, "", func(e *element, _ string) {
		for _, name := range append(slices.Sorted(maps.Keys(e.attrs)), "future") {
			if random.IntN(60) == 0 {
				e.set(name, []string{"", "other", "a b/c"}[random.IntN(3)])
			}
		}
	})
	return root
}

// refusal models those of libvirt's demands that the loss of a part can break. TestLibvirtAcceptsFilteredGuests asks libvirt.
func refusal(root *element) (refused string) {
	walk(root, "", func(e *element, path string) {
		lacks := func(names ...string) bool {
			return !slices.ContainsFunc(names, func(name string) bool { return e.get(name) != "" || e.child(name) != nil })
		}
		if map[string]bool{
			"acceleration": lacks("accel2d", "accel3d", "rendernode"),
			"inbound":      lacks("average", "floor"),
			"rng":          lacks("backend"),
			"tpm":          lacks("backend"),
			"timer":        lacks("name"),
			"clock":        e.get("offset") == "timezone" && lacks("timezone"),
			"disk":         e.child("target").get("bus") == "usb" && lacks("source"),
			"channel":      e.get("type") == "spiceport" && e.child("source").get("channel") == "",
			"interface":    e.get("type") == "direct" && !lacks("vlan", "filterref", "port", "mtu"),
		}[e.name] {
			refused = path
		}
	})
	return refused
}

// supplied matches what docs/reference/definitions.md says that a host supplies without a word.
var supplied = regexp.MustCompile(`^(os firmware|os/(nvram|firmware).*|os/loader (type|secure|readonly)|metadata/guest .*|devices/(emulator .*|` +
	`disk type|interface/(target|virtualport/parameters) text|disk/(source|backingStore).*|interface type|` +
	`interface/source (network|bridge)|(serial|console|channel)/source .*|console tty|` +
	`graphics (autoport|port|listen)|graphics/listen (type|address)))$`)

type fact struct{ path, name, value string }

func factsOf(root *element) map[fact]bool {
	facts := map[fact]bool{}
	walk(root, "", func(e *element, path string) {
		facts[fact{path, "text", e.text}] = e.text != "" || len(e.attrs)+len(e.children) == 0
		for name, value := range e.attrs {
			facts[fact{path, name, value}] = true
		}
	})
	return facts
}

// whole matches the naming of a whole element, and gives its path.
var whole = regexp.MustCompile(`^(?:the host's side of |qemu:)?(\S+)(?:$| \(| (?:type|model|name)=)`)

func (f fact) namedBy(omission string) bool {
	if strings.HasPrefix(omission, "disk ") {
		omission = "devices/disk"
	}
	part := whole.FindStringSubmatch(omission)
	return strings.HasPrefix(omission, attribute(f.path, f.name, f.value)) || part != nil && strings.HasPrefix(f.path+"/", part[1]+"/")
}

func TestFilterKeepsValidAndNamesEachChange(t *testing.T) {
	const rounds = 60
	random, bases, tried := seeded.Rand(t), []string{minimal("os", ""), sample(t, "linux"), sample(t, "windows")}, 0
	for range rounds {
		stored, o := randomDomain(t, random, bases[random.IntN(len(bases))]), thisHost()
		o.Libvirt = []uint64{9_000_000, 11_003_000}[random.IntN(2)]
		o.Networks["default"] = Network{Kind: []NetworkKind{Virtual, Bridge, Direct}[random.IntN(3)], Name: "lan"}
		built, err := build(stored.String(), o)
		if err != nil || refusal(stored) != "" {
			continue // a changed attribute has made it invalid
		}
		tried++
		root, err := parseXML(built.XML)
		if err != nil || refusal(root) != "" {
			t.Fatalf("libvirt would refuse (%v):\n%s\nwhich is built from\n%s", err, built.XML, stored)
		}
		kept := factsOf(root)
		for f, matters := range factsOf(stored) {
			if _, found := kept[f]; matters && !found && !supplied.MatchString(f.path+" "+f.name) && !slices.ContainsFunc(built.Omitted, f.namedBy) {
				t.Fatalf("%q is lost, and not among %q:\n%s", f, built.Omitted, stored)
			}
		}
	}
	if tried < rounds/2 {
		t.Errorf("only %d definitions could be built", tried)
	}
}
