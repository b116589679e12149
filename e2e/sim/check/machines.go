package check

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"tidemark/e2e/sim/libvirt"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/recovery/plan"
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
	g := &guest{vm: vm, started: c.world.Now(), hosts: []*world.Host{at.Gateway}}
	c.attach(g, lists.Map(vm.Drives, func(k *libvirt.Drive) *image { return c.image(k.Export) }))
	c.machines = slices.DeleteFunc(c.machines, func(m machine) bool { return !m.Active() })
	for _, other := range c.machines {
		if other.Name() == vm.Name() && other.Running() && !g.images[0].directory.contested {
			c.fail(runsTwice, "%s starts at %s while it runs at %s, without a forced fail-over", vm.Name(), at.Site.Name, other.at.Site.Name)
		}
	}
	g.images[0].directory.domain = vm.Name()
	c.machines = append(c.machines, machine{vm, at, g})
	c.world.Logf("guest", "%s boots at %s", vm.Name(), at.Site.Name)
	c.run(g, g.hosts, machinePace)
}

// demandNoTwin checks what a virtual machine finds at its boot. A forced fail-over lets a guest run twice only on two
// histories: a host that sees the writes of the new host has also seen its permit.
func (c *Checker) demandNoTwin(g *guest, d *disk) {
	if g.vm == nil || !g.started.After(d.directory.moved) {
		return
	}
	for _, twin := range c.machines {
		if twin.guest == g || !twin.Running() || twin.at.Site != d.directory.forcedBy {
			continue
		}
		for _, stamp := range d.content {
			if w := c.contestedWrites[stamp]; w.by == twin.guest && w.To.Before(g.started) {
				c.fail(runsTwice, "%s starts at %s, on the disks on which it runs at %s", twin.Name(), d.host.Name, twin.at.Site.Name)
			}
		}
	}
}

// expectGuests checks that each guest runs where the result of a plan says so.
func (c *Checker) expectGuests(cmd *command) func() {
	return func() {
		var report struct{ Guests []plan.Result }
		if !cmd.has("--plan") || json.Unmarshal([]byte(cmd.Stdout.String()), &report) != nil {
			return
		}
		wasOff := func(hv *world.Hypervisor) bool { return !hv.On() || hv.Booted.After(cmd.began) }
		if slices.ContainsFunc(c.world.Hypervisors(), wasOff) && !c.world.UnchangedSince(cmd.began) {
			return // the guest may have ended with its host
		}
		if cmd.Code == 0 && !cmd.has("--force") && !cmd.has("--only") && cmd.word(1) == "" {
			c.demandAllGuests(cmd, report.Guests)
		}
		for _, g := range report.Guests {
			stayed := g.State == plan.Stayed
			runs := slices.ContainsFunc(c.machines, func(m machine) bool {
				return m.Active() && m.Name() == g.Domain && (stayed || m.at.Site == cmd.site)
			})
			if !runs && (stayed || g.State == plan.Running) {
				c.fail(notDone, "%s calls %s %s, but it is off", cmd, g.Guest, g.State)
			}
		}
	}
}

func (c *Checker) demandAllGuests(cmd *command, reported []plan.Result) {
	for _, im := range c.imagesIn(world.PlanScope) {
		d := im.directory
		if d.domain != "" && !slices.ContainsFunc(reported, func(g plan.Result) bool { return g.Guest == d.name }) {
			c.fail(notDone, "%s leaves the guest of %s out", cmd, d.name)
		}
	}
}

// startsByItself reports whether a host has promised to repeat the start of a directory's guest, and nothing has ended that
// promise. The operator then leaves the guest alone.
func (c *Checker) startsByItself(directory string) bool {
	d := c.directory(directory)
	hv := d.home.Hypervisor
	return hv.On() && hv.Deferred(d.domain) && !d.contested && d.moved.Before(hv.Booted)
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
	return m.at.Watched() && c.world.UnchangedSince(now.Add(-reportTolerance))
}

// awaitMachine is [Checker.writeOnce] for an image of a virtual machine. If that is off, the operator starts it.
func (c *Checker) awaitMachine(im *image) error {
	m, active := lists.Find(c.machines, func(m machine) bool { return m.Active() && slices.Contains(m.guest.images, im) })
	if !active && c.startsByItself(im.directory.name) {
		return fmt.Errorf("the host of %s has not repeated its start", im.name)
	}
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
