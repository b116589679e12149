package check

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"tidemark/e2e/sim/libvirt"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	machinePace = 500 * time.Millisecond
	// reportTolerance is how long a watcher may take to notice something, and to tell the sites.
	reportTolerance = 30 * time.Second
)

// The two forms in which status names a command of libvirt and its host.
var (
	virshAtHost = regexp.MustCompile("`virsh (\\w+) (\\w+)` at host (\\w+)")
	atHostVirsh = regexp.MustCompile(`at host (\w+): ((virsh \w+ \w+( && )?)+)`)
	virshVerb   = regexp.MustCompile(`virsh (\w+) (\w+)`)
)

// machine is a guest in a virtual machine.
type machine struct {
	*libvirt.VM
	at    *world.Hypervisor
	guest *guest
}

// bootMachine runs a guest on the drives of a virtual machine, until that is to stop.
func (c *Checker) bootMachine(at *world.Hypervisor, vm *libvirt.VM) {
	g := &guest{vm: vm, hosts: []*world.Host{at.Gateway}}
	c.attach(g, lists.Map(vm.Drives, func(k *libvirt.Drive) *image { return c.image(k.Export) }))
	c.machines = slices.DeleteFunc(c.machines, func(m machine) bool { return !m.Active() })
	for _, other := range c.machines {
		if other.Name() == vm.Name() && other.Running() && !g.images[0].directory.contested {
			c.fail(runsTwice, "%s starts at %s while it runs at %s, without a forced fail-over", vm.Name(), at.Site.Name, other.at.Site.Name)
		}
	}
	c.machines = append(c.machines, machine{vm, at, g})
	c.world.Logf("guest", "%s boots at %s", vm.Name(), at.Site.Name)
	c.run(g, g.hosts, machinePace)
}

// auditMachines checks that a site reports what has happened to the guests of its host.
func (c *Checker) auditMachines(st status) {
	for _, m := range c.machines {
		if m.at != st.site.Hypervisor || !m.Active() || !c.isWatched(m, st.asked) {
			continue
		}
		demand := func(rule, what string, conditions ...condition.Name) {
			if !slices.ContainsFunc(st.Attention, func(a overview.Attention) bool {
				return a.What == m.guest.images[0].directory.name && slices.Contains(conditions, a.Condition)
			}) {
				c.fail(rule, "%s %s, but %s does not report %s", m.Name(), what, st.site.Name, conditions[0])
			}
		}
		if lasted := st.since(m.Changed); m.PausedByError() && lasted > reportTolerance {
			demand(unreported, fmt.Sprint("has been paused for ", lasted), condition.GuestPaused, condition.GuestNotResumed, condition.GuestPausesAgain)
		}
		if !m.FirstError.IsZero() && st.since(m.FirstError) > reportTolerance {
			demand(unreported, "has got I/O errors", condition.GuestIOErrors)
		}
		runs := func(m machine) bool {
			return m.Running() && st.since(m.Changed) > reportTolerance && c.isWatched(m, st.asked) && c.answers(m.at.Site, st.asked)
		}
		if runs(m) && slices.ContainsFunc(c.machines, func(other machine) bool { return other != m && other.Name() == m.Name() && runs(other) }) {
			demand(runsTwice, "runs twice", condition.GuestRunsTwice)
		}
	}
}

// isWatched reports whether a machine's watcher has had the time to report on it.
func (c *Checker) isWatched(m machine, now time.Time) bool {
	return m.at.Watcher.Up() && c.world.UnchangedSince(now.Add(-reportTolerance))
}

// awaitMachine is [Checker.writeOnce] for an image of a virtual machine. If that is off, the operator starts it.
func (c *Checker) awaitMachine(im *image) error {
	m, active := lists.Find(c.machines, func(m machine) bool { return m.Active() && slices.Contains(m.guest.images, im) })
	if !active {
		p := c.Start(c.Primary(im.directory.name), []string{"guest", "start", im.directory.name})()
		return fmt.Errorf("the guest of %s was off: %w", im.name, p.Err())
	}
	im.guest, m.guest.ioError = m.guest, nil
	return c.AwaitWrites(im.name, roundPause)
}

// pasteVirsh runs one of the commands of libvirt that a text offers, and reports whether it has any.
func (c *Checker) pasteVirsh(advice string) bool {
	virsh := func(host, verb, domain string) {
		for _, hv := range c.world.Hypervisors() {
			if hv.Site.Nodes[0].Name == host {
				hv.Virsh(verb, domain)
			}
		}
	}
	if choices := virshAtHost.FindAllStringSubmatch(advice, -1); choices != nil {
		choice := choices[rand.N(len(choices))]
		virsh(choice[3], choice[1], choice[2])
		return true
	}
	line := atHostVirsh.FindStringSubmatch(advice)
	if line == nil {
		return false
	}
	for _, step := range virshVerb.FindAllStringSubmatch(line[2], -1) {
		virsh(line[1], step[1], step[2])
	}
	return true
}
