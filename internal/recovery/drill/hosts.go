package drill

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/recovery/plan"
)

// host is a hypervisor of a drill.
//
// libvirt cannot cancel a call. So an interrupt waits for those that create something, which could otherwise appear after
// the removal.
type host struct {
	guest.Host
	uri      string
	macs     map[string][]string        // of its guests, by the stored network that is to be isolated
	networks map[string]isolatedNetwork // by the stored network
}

// connect connects to the site's hypervisors. It adds the hypervisors that answer to r.hosts, and returns the errors of
// the others.
func (r *run) connect(ctx context.Context) (failures error) {
	site := r.plan.At(r.site.Name)
	for _, uri := range site.Hypervisors {
		conn, err := hypervisor.Connect(ctx, uri)
		if err != nil {
			failures = errors.Join(failures, err)
			continue
		}
		r.hosts = append(r.hosts, &host{
			Conn: conn, Gateway: site.Gateway, uri: uri,
			macs: map[string][]string{}, networks: map[string]isolatedNetwork{},
		})
	}
	return failures
}

func (r *run) disconnect() {
	for _, h := range r.hosts {
		h.Conn.Close()
	}
}

// place assigns a hypervisor to each guest, and excludes the guests that no hypervisor can run. At each hypervisor, it
// then creates an isolated network in place of each real network that its guests use.
func (r *run) place(ctx context.Context) (err error) {
	free := make([]uint64, len(r.hosts))
	for i, h := range r.hosts {
		if free[i], err = h.Conn.FreeMemory(ctx); err != nil {
			return err
		}
	}
	var demands []plan.Demand
	for _, g := range r.remaining() {
		d := r.demand(ctx, g)
		if !g.excluded {
			demands = append(demands, d)
		}
	}

	placements, misfits := placeFitting(demands, free)
	for _, m := range misfits {
		r.guests[m.Guest].exclude(fmt.Errorf("it needs %s of memory, and %s has only %s left for it",
			quantity.Size(m.Memory), r.hosts[m.host].Conn.URI(), quantity.Size(m.left)))
	}
	for name, placed := range placements {
		g := r.guests[name]
		h := r.hosts[placed.Host]
		g.host = h
		for _, card := range g.definition.Interfaces {
			// A network is isolated unless the plan maps it to a network for drills.
			if stored := card.Network.Name; r.plan.Drill.Networks[stored] == "" {
				h.macs[stored] = append(h.macs[stored], card.MAC)
			}
		}
	}

	if lists.Count(r.hosts, func(h *host) bool { return len(h.macs) > 0 }) > 1 {
		r.report.Notes = append(r.report.Notes, "no hypervisor could take all guests, and those on different ones did not reach each other")
	}
	for _, h := range r.hosts {
		for stored, macs := range h.macs {
			if h.networks[stored], err = createNetwork(context.WithoutCancel(ctx), h.Conn, r.owner, macs); err != nil {
				return err
			}
		}
	}
	return nil
}

// demand returns what a guest needs for its placement: its memory, and the hypervisors at which a dry run of its start
// succeeds. If there is no such hypervisor, the guest is excluded from the rest of the drill.
func (r *run) demand(ctx context.Context, g *candidate) plan.Demand {
	d := plan.Demand{Guest: g.source.Name, Memory: g.definition.Memory}
	var refusals error
	for i, h := range r.hosts {
		o := r.startOptions(g, h)
		o.DryRun = true
		_, err := guest.Start(ctx, r.Site, h.Host, g.clone, o)
		if err != nil {
			refusals = errors.Join(refusals, g.ofOriginal(err, o.Name))
		} else {
			d.Hosts = append(d.Hosts, i)
		}
	}
	if len(d.Hosts) == 0 {
		g.exclude(refusals)
	}
	return d
}

// startOptions returns the options for starting the drill's copy of a guest at a hypervisor. Every network of the guest
// is mapped to an isolated network, or to the network that the plan names for drills, so that no interface falls back
// on the real network. The MAC addresses stay, because guests find their network settings by them.
func (r *run) startOptions(g *candidate, h *host) guest.StartOptions {
	id := r.owner.newUUID()
	o := guest.StartOptions{
		Name: nameOf(id, g.definition.Name), UUID: id.String(), Drill: true, KeepMACs: true, Networks: map[string]definition.Network{},
		Replace: r.plan.At(r.site.Name).Replace,
	}
	for _, card := range g.definition.Interfaces {
		stored := card.Network.Name
		o.Networks[stored] = h.networks[stored].attachment()
		if name := r.plan.Drill.Networks[stored]; name != "" {
			o.Networks[stored] = definition.Network{Name: name, Plain: true} // Plain drops the VLAN, which leads to production
		}
	}
	return o
}

// start starts the drill's copy of a guest at its hypervisor. An interrupt does not cancel the start, because libvirt
// cannot cancel a call, and the domain could otherwise appear after the drill has cleaned up.
func (r *run) start(ctx context.Context, name string) (plan.Machine, error) {
	g := r.guests[name]
	o := r.startOptions(g, g.host)
	started, err := guest.Start(context.WithoutCancel(ctx), r.Site, g.host.Host, g.clone, o)
	if err != nil {
		if started.HookWarning != "" {
			g.problem("%s", plan.LacksHook(g.host.Conn.URI()))
		}
		return plan.Machine{}, g.ofOriginal(err, o.Name)
	}
	g.assessStart(started, g.host.Conn.URI())
	g.Networks = lists.Map(g.definition.Interfaces, func(card definition.Interface) string {
		if to := r.plan.Drill.Networks[card.Network.Name]; to != "" {
			return card.Network.Name + ": connected to " + to + ", as the plan says"
		}
		return card.Network.Name + ": isolated"
	})
	probe := probe{Probe: plan.ProbeOf(g.domain), networks: g.host.networks, connected: r.plan.Drill.Connects(g.definition)}
	return plan.Machine{Domain: started.Name, Hypervisor: g.host.Conn.URI(), Probe: probe}, nil
}

// probe keeps a port check from reaching the real guest, which would answer for its copy.
type probe struct {
	plan.Probe
	networks  map[string]isolatedNetwork
	connected bool
}

// DialContext implements [plan.Dialer]. It connects to a port of the drill's copy of a guest. An address outside the
// drill's isolated networks is refused, because the real guest could answer there. The exception is a guest that the
// plan connects to a real network in drills.
func (p probe) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	for _, n := range p.networks {
		if err == nil && n.hasGuestAt(to.Addr()) {
			return n.dial(ctx, to)
		}
	}
	if !p.connected {
		return nil, fmt.Errorf("%s is outside the drill's isolated network: a port check needs a guest that uses DHCP, or drill.networks", address)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// photograph takes a screenshot of a guest that has passed or failed its check, for the report. If the guest has not
// come up, the screenshot often shows why.
func (r *run) photograph(ctx context.Context, checked plan.Result) {
	g := r.guests[checked.Guest]
	if !g.definition.Screen {
		g.Notes = append(g.Notes, "no screenshot: it has no video device")
		return
	}
	err := r.Log.Do("screenshot", checked.Guest, func() error {
		picture, err := g.domain.Screenshot(ctx)
		if err == nil {
			g.Screenshot, err = asPNG(picture)
		}
		return err
	})
	if err != nil {
		g.Notes = append(g.Notes, prose.Sprintf("no screenshot: %s", err))
	}
}

// removeAllOf removes from the hypervisor everything that the drills of one plan (the owner) have created. It removes
// the domains first. The networks and filters that isolate them are removed only if all the domains are gone.
func (h *host) removeAllOf(ctx context.Context, o owner) error {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	conn, err := hypervisor.Connect(ctx, h.uri) // libvirt may have restarted during the drill
	if err != nil {
		return err
	}
	defer conn.Close()
	domains, err := conn.Domains(ctx)
	for _, d := range domains {
		if o.owns(d.UUID()) {
			err = errors.Join(err, guest.Remove(ctx, guest.Host{Conn: conn}, d.UUID()))
		}
	}
	if err != nil {
		return err
	}

	networks, err := conn.Networks(ctx)
	for _, n := range networks {
		if o.owns(n.UUID) {
			err = errors.Join(err, conn.DestroyNetwork(ctx, n.Name))
		}
	}
	filters, listErr := conn.Filters(ctx)
	for _, f := range filters {
		if o.owns(f.UUID.String()) {
			err = errors.Join(err, conn.UndefineFilter(ctx, f))
		}
	}
	return errors.Join(err, listErr)
}
