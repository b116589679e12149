package explorer

import (
	"fmt"
	"slices"
	"strings"
)

func faults() []action {
	return []action{
		{60, onHosts("kill", "start")},
		{50, (*generator).crash},
		{70, (*generator).cutPower},
		{10, (*generator).blackOut},
		{30, onHosts("stop", "start")},
		{40, onHosts("freeze", "thaw")},
		{30, onHosts("cut", "heal")},
		{50, onLink("cut", "")},
		{30, onLink("slow", " 20ms", " 200ms", " 1s")},
		{30, (*generator).reset},
		{20, (*generator).fill},
		{25, (*generator).hinderSyncs},
		{20, func(g *generator, _ *directory) { g.begin("unmount offsite", "mount offsite") }},
		{30, (*generator).moveClock},
	}
}

func (g *generator) fault(d *directory) { pick(g, g.faults...).write(g, d) }

// rush gives the next step a busy guest, and a disk with many recent changes.
func (g *generator) rush(d *directory) {
	flushes := 5 + g.random.IntN(25)
	if flushes%3 == 0 {
		g.add("try rush %s %d steady", d.image, 20+flushes)
	} else {
		g.add("try rush %s %d", d.image, flushes)
	}
}

func (g *generator) begin(fault, undo string) {
	g.add("%s", fault)
	g.undo = append(g.undo, undo)
}

// victim returns a host or a whole site.
func (g *generator) victim() string {
	if g.chance(25) {
		return pick(g, g.sites...)
	}
	return pick(g, g.hosts...)
}

// service returns a victim, or one of the other services of a host.
func (g *generator) service() string {
	if len(g.units) > 0 && g.chance(60) {
		return pick(g, g.units...)
	}
	return g.victim()
}

func onHosts(fault, undo string) func(*generator, *directory) {
	return func(g *generator, _ *directory) {
		victim := g.victim()
		if fault != "cut" {
			victim = g.service()
		}
		g.begin(fault+" "+victim, undo+" "+victim)
	}
}

func onLink(fault string, suffixes ...string) func(*generator, *directory) {
	return func(g *generator, _ *directory) {
		ends := pick(g, g.sites, g.hosts)
		from := pick(g, ends...)
		link := from + " " + g.other(ends, from)
		g.begin(fault+" "+link+pick(g, suffixes...), "heal "+link)
	}
}

func (g *generator) crash(*directory) {
	victim := g.service()
	g.add("kill %s", victim)
	g.add("start %s", victim)
}

// cutPower strikes a host or a site, often the primary, and sometimes the gateway with it.
func (g *generator) cutPower(*directory) {
	victims := []string{pick(g, g.victim(), g.primary)}
	if g.chance(35) && !slices.Contains(g.gateways, victims[0]) {
		victims = append(victims, g.gateways...)
	}
	g.add("powercut %s", strings.Join(victims, " "))
	g.startSoonOrLater(victims)
}

// blackOut strikes all hosts. Only then does the repository lose power, because nodes would otherwise write to it again.
func (g *generator) blackOut(*directory) {
	victims := slices.Concat(g.gateways, g.sites)
	g.add("powercut offsite %s", strings.Join(victims, " "))
	g.startSoonOrLater(victims)
}

func (g *generator) startSoonOrLater(victims []string) {
	for _, victim := range victims {
		if g.chance(70) {
			g.add("start %s", victim)
		} else {
			g.undo = append(g.undo, "start "+victim)
		}
	}
}

func (g *generator) reset(*directory) {
	from := pick(g, g.hosts...)
	g.add("reset %s%s", from, pick(g, "", " "+g.other(g.hosts, from)))
}

func (g *generator) hinderSyncs(*directory) {
	victim := pick(g, g.victim(), g.victim(), "offsite")
	g.begin("syncs "+victim+pick(g, " 20ms", " 200ms", " 1s", " fail"), "syncs "+victim+" work")
}

func (g *generator) fill(*directory) {
	victim := pick(g, g.victim(), g.victim(), "offsite")
	g.begin("fill "+victim+pick(g, "", " 256KiB", " 64MiB"), "free "+victim)
}

func (g *generator) moveClock(*directory) {
	host := pick(g, append([]string{"operator"}, g.hosts...)...)
	g.begin(fmt.Sprintf("clock %s %s", host, pick(g, "+30s", "-30s", "+10m", "-10m", "+1d", "-1d", "+365d")), "clock "+host+" 0s")
}
