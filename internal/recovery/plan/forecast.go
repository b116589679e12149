package plan

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

// drillFails begins a warning of what a fail-over would survive.
const drillFails = "a drill would fail: "

// Connects reports whether a drill gives a guest a real network.
func (s DrillSettings) Connects(d *definition.Definition) bool {
	return slices.ContainsFunc(d.Interfaces, func(i definition.Interface) bool { return s.Networks[i.Network.Name] != "" })
}

// DrillCheck returns the check that shows that a guest with the definition d has booted in a drill. If the plan gives
// no check, it uses the guest agent, or else the port of the fail-over's check. It returns an error if there is no such
// check, because a running qemu does not prove that the guest has booted.
func (p *Plan) DrillCheck(guest string, d *definition.Definition) (Check, error) {
	c := p.CheckOf(guest, Drill)
	port := p.CheckOf(guest, Failover).Port
	switch {
	case !c.Empty(), c.Waived(): // the plan has decided
	case d.Agent && !c.WithoutAgent():
		c.Agent = true
	case port != "" && !p.Drill.Connects(d):
		// The fail-over's port is usable only in an isolated network. Elsewhere the real guest could answer in place of
		// the drill's copy.
		withoutHost := port[strings.LastIndexByte(port, ':'):]
		c = Check{Port: withoutHost, Timeout: c.Timeout}
	default:
		return c, errors.New("nothing shows that it has booted: give it a guest agent, or a check under drill.guests in the plan")
	}
	return c, nil
}

// forecastDrill adds warnings for what would make a drill fail, although a real fail-over would work. It checks the
// drill's networks, the guests' checks, and the memory for the copies of the guests.
func (a *assessment) forecastDrill(ctx context.Context) {
	s := a.survey
	remote := false // whether any hypervisor is another machine
	hosts := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.err != nil })
	for _, h := range hosts {
		if u, err := hypervisor.ParseURI(h.uri); err == nil && u.Host != "" {
			remote = true
		}
		if err := h.tryDrill(ctx, slices.Sorted(maps.Values(s.Plan.Drill.Networks))); err != nil {
			a.Warnings.Add("", prose.Sprintf("%s%s", drillFails, err))
		}
	}

	var copies []Demand // a drill also starts copies of the guests that already run here
	for _, g := range s.members {
		if g.err == nil && !s.Plan.KeepsOff(g.name.String()) {
			a.Warnings.Add(g.name.String(), s.Plan.doubtOfCheck(g.name.String(), g.needs, remote))
			demand, _ := g.demands(hosts)
			copies = append(copies, demand)
		}
	}
	free := lists.Map(hosts, func(h *host) uint64 { return h.has.free })
	short := shortage(Place(copies, free))
	if short > 0 && len(a.Problems) == 0 {
		a.Warnings.Add("", drillFails+"the hypervisors lack "+quantity.Size(short)+" of memory for the copies")
	}
}

// doubtOfCheck returns why a guest may fail its check in a drill even though it boots, or "". d is the guest's
// definition. remote is true if its hypervisor may be another machine than the one that runs the drill.
func (p *Plan) doubtOfCheck(guest string, d *definition.Definition, remote bool) prose.Text {
	c, err := p.DrillCheck(guest, d)
	isolatedPort := c.Port != "" && !p.Drill.Connects(d)
	switch {
	case err != nil:
		return prose.Sprintf("%s%s", drillFails, err)
	case c.Agent && !d.Agent:
		return prose.Sprintf("%s%s", drillFails, ErrNoAgent)
	case isolatedPort && len(d.Interfaces) == 0:
		return drillFails + "its check needs a port, and it has no network"
	case isolatedPort && c.Port[0] != ':':
		return prose.Sprintf("%s%s is outside the isolated network: write only the port under drill.guests", drillFails, c.Port)
	case isolatedPort && remote:
		return "a drill reaches its port only if the command runs on its hypervisor, and the guest uses DHCP"
	case isolatedPort:
		return "a drill reaches its port only if the guest uses DHCP"
	case len(c.Command) > 0 && p.Drill.Checks[guest].implicit():
		return prose.Sprintf("a drill accepts the check %q only if that finds the guest by $TIDEMARK_DOMAIN, or is under drill.guests", c.Command[0])
	}
	return ""
}
