//go:build medium || long

package libvirt_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// plannedSites has guests without a system at east's hypervisor. Each gateway knows only its own site.
type plannedSites struct {
	t             *testing.T
	east, west    *harness.Site
	home, standby *libvirtHost
	westHosts     []*libvirtHost
	guests        []string
}

func startPlannedSites(t *testing.T, guests int) *plannedSites {
	t.Helper()
	needLibvirt(t)
	harness.OwnContexts(t)
	p := &plannedSites{t: t}
	p.east, p.west = harness.Pair(t)
	p.east.Must("context", "add", "east")
	p.west.Must("context", "add", "west")
	p.home, p.standby = startLibvirtHost(t, "east1", p.east), startLibvirtHost(t, "west1", p.west)
	p.westHosts = []*libvirtHost{p.standby}
	p.east.CreateImage("vms/iso/disk", "1MiB")
	p.west.Must("mirror", "add", "vms/...")
	for i := range guests {
		name := fmt.Sprintf("g%02d", i)
		p.guests = append(p.guests, name)
		p.home.define(libvirtDomain{name: name})
		p.home.virsh("start", "--paused", name)
		p.home.must(p.east, "guest", "protect", name, "vms/"+name)
		p.home.qemuIO(name, 0, "write -f -P 1 1M 4k")
	}
	p.awaitMirrored()
	return p
}

func (p *plannedSites) awaitMirrored() {
	for _, name := range p.guests {
		harness.AwaitMirrored(p.t, p.west, "vms/"+name)
		harness.AwaitLevel(p.t, p.east, p.west, "vms/"+name)
	}
}

// plan writes a plan with further lines.
func (p *plannedSites) plan(lines ...string) string {
	uris := ""
	for _, h := range p.westHosts {
		uris += fmt.Sprintf("%q,", h.uri())
	}
	return p.standby.write("plan.toml", fmt.Sprintf(`scope = "vms"
		sites.east.hypervisors = %q
		sites.west.hypervisors = [%s]
		groups = [{guests = "g01"}, {guests = "g00"}]
		check.agent = false
		stop.timeout = "100ms"
		%s`, p.home.uri(), uris, strings.Join(lines, "\n")))
}

// powerOff lets a plan stop guests without a system.
const powerOff = "stop.power-off = true"

// says checks a command's exit code, and parts of its output.
func (p *plannedSites) says(r harness.Result, code int, parts ...string) {
	p.t.Helper()
	p.t.Log(r)
	if r.Code != code || slices.ContainsFunc(parts, func(part string) bool { return !harness.Contains(r.Stdout+r.Stderr, part) }) {
		p.t.Fatalf("want exit code %d and %q", code, parts)
	}
}

// runAt checks which guests run at a host, and that their disks have a pattern.
func (p *plannedSites) runAt(h *libvirtHost, pattern int, guests ...string) {
	p.t.Helper()
	h.check(harness.Unless(slices.Equal(h.running(), guests), "%q run, want %q", h.running(), guests))
	for _, name := range guests {
		h.qemuIO(name, 0, fmt.Sprintf("read -P %d 1M 4k", pattern))
	}
}

func TestLibvirtPlanCheck(t *testing.T) {
	t.Parallel()
	p := startPlannedSites(t, 2)
	check := func(lines ...string) harness.Result { return p.west.Run("plan", "check", p.plan(lines...)) }
	p.says(check(), 5, "vms/iso: no stored definition")
	p.says(check("volumes = 'iso'", "drill.networks.default = 'lab'"), 0, `no started network "lab"`, "no problems")
	p.says(p.standby.run(p.west, "drill", "--plan", p.plan("volumes = 'iso'")), 0, "passed")
	p.says(p.standby.run(p.west, "plan", "check", p.standby.write("smallest.yaml", "scope: vms\nvolumes: iso")), 0, "its agent answers")
	p.says(p.standby.run(p.west, "failover", "--plan", p.standby.path("smallest.yaml")), 5, "east1 has its disks open")
	p.says(p.west.Run("failover", "--plan", p.plan(powerOff), "--dry-run", "-o", "json"), 0, `"runs_on"`, `"steps"`, `"plan": "plan"`)
	p.says(p.west.Run("failover", "--plan", p.plan(), "--at", "tuesday 14:00"), 5, "a time is written like")
	p.says(check(`sites.west.networks.default = "lan"`, "guests.g0 = {}"), 5, `no network "lan"`, "did you mean vms/g00")
	p.says(check(`sites.west.gateway = "/run/tidemark-gateway/other"`), 5, "has no gateway")

	p.standby.define(libvirtDomain{name: "g00"})
	p.standby.shell("rm /etc/libvirt/hooks/qemu.d/tidemark")
	p.says(check(), 5, "another domain named g00", "lacks the hook")

	p.home.shell(`virsh dumpxml --inactive g01 | sed "s/qemu64/Icelake-Server/; s/check='none'/check='partial'/" | virsh define /dev/stdin
		virsh setmaxmem g00 8T --config
		truncate -s 1M /var/extra; virsh attach-disk g01 /var/extra vdb --config`)
	p.home.run(p.east, "guest", "sync")
	p.awaitMirrored()
	problems := []string{"cannot provide its CPU", "too little memory", "not protected"}
	p.says(p.west.Run("failover", "--plan", p.plan(powerOff)), 5, problems...)
	p.runAt(p.home, 1, p.guests...)
	p.runAt(p.standby, 0)

	p.home.kill()
	p.east.Kill()
	harness.Await(t, harness.WaitTimeout, "the replicas are stale", func() error {
		r := check(`targets.data-age = "1s"`)
		return harness.Unless(harness.Contains(r.Stdout, "stale") && harness.Contains(r.Stdout, problems[0]), "%s", r)
	})
}

func TestLibvirtPlanMovesSingleGuests(t *testing.T) {
	t.Parallel()
	p := startPlannedSites(t, 2)
	p.home.virsh("destroy", "g01")
	p.says(p.west.Run("failover", "--plan", p.plan()), 5, "vms/g00: it is paused", "nothing was changed")
	p.says(p.west.Run("failover", "--plan", p.plan(), "--ignore-problems"), 5, "g00 has not shut down", "stayed")
	p.runAt(p.home, 1, "g00")
	p.runAt(p.standby, 1, "g01")
	p.home.qemuIO("g00", 0, "write -f -P 2 1M 4k")
	p.standby.qemuIO("g01", 0, "write -f -P 2 1M 4k")
	const hangUp = "hooks.before-start = ['sh', '-c', 'kill -HUP $PPID']"
	p.says(p.east.Run("failover", "--plan", p.plan(powerOff, hangUp), "g01"), 0)
	p.runAt(p.home, 2, p.guests...)
	p.runAt(p.standby, 0)

	harness.AwaitMirrored(t, p.west, "vms/g01")
	sabotage := fmt.Sprintf(`hooks.before-stop = [%q, "--nats-url", %q, "mirror", "pause", "vms/g00"]`, harness.Program, p.west.URL())
	p.says(p.west.Run("failover", "--plan", p.plan(powerOff, sabotage)), 5, "start again where it ran vms/g00: done")
	p.runAt(p.home, 2, "g00")
	p.runAt(p.standby, 2, "g01")

	p.west.Must("mirror", "resume", "vms/g00")
	p.east.Must("context", "remove", "east")
	move := p.standby.launch(p.west, "failover", "--plan", p.plan(powerOff))
	harness.Await(t, harness.WaitTimeout, "the move asks for the demotion", func() error {
		return harness.Unless(harness.Contains(move.LastWords(), "mirror demote"), "%s", move.LastWords())
	})
	p.runAt(p.home, 0)
	p.east.Must("mirror", "demote", "vms/g00")
	p.standby.check(harness.Unless(move.ExitCode(t) == 0, "%s", move.LastWords()))
	p.runAt(p.standby, 2, p.guests...)
}

func TestLibvirtPlanFromAnEarlierMoment(t *testing.T) {
	t.Parallel()
	p := startPlannedSites(t, 2)
	write := func(h *libvirtHost, pattern int) {
		for _, name := range p.guests {
			h.qemuIO(name, 0, fmt.Sprintf("write -f -P %d 1M 4k", pattern))
		}
	}
	p.east.Must("mark", "vms/...", "good")
	write(p.home, 2)
	p.awaitMirrored()
	p.home.kill()
	p.east.Kill()
	forced := []string{"failover", "--force", "--plan", p.plan(powerOff), "--report", p.standby.path("report.html"), "--at"}
	p.says(p.west.Run(append(forced, "good")...), 0, "POSSIBLY RUNNING")
	p.standby.check(harness.Unless(harness.Contains(harness.TextOf(p.standby.path("report.html")), "Recovery by failover"), "there is no report"))
	p.runAt(p.standby, 1, p.guests...)
	newer := harness.Query[struct{ Marks []struct{ Name string } }](p.west, "history", "vms/g00").Marks[1].Name
	p.west.Must("clone", "vms/g00", "--at", newer, "vms/newer")
	harness.RunTool(t, "", "qemu-io", "-f", "raw", "-c", "read -P 2 1M 4k", p.west.URI("vms/newer/vda"))

	write(p.standby, 3)
	p.standby.virsh("destroy", "g00")
	p.says(p.west.Run(append(forced, "good")...), 0)
	p.says(p.west.Run(append(forced, "1ms ago")...), 5, "not restored")
	p.runAt(p.standby, 3, p.guests...)

	p.east.Start()
	p.home.boot()
	p.says(p.east.Run("failback", "--plan", p.plan(powerOff)), 0)
	p.runAt(p.home, 3, p.guests...)
	p.runAt(p.standby, 0)

	p.awaitMirrored()
	p.east.Must("mark", "vms/...", "later")
	write(p.home, 4)
	p.awaitMirrored()
	p.says(p.west.Run("failover", "--plan", p.plan(powerOff), "--at", "later"), 0)
	p.runAt(p.standby, 3, p.guests...)
}

func TestLibvirtPlanWithTwentyGuests(t *testing.T) {
	t.Parallel()
	p := startPlannedSites(t, 20)
	second := startLibvirtHost(t, "west2", p.west)
	p.westHosts = append(p.westHosts, second)
	for _, h := range p.westHosts {
		h.define(libvirtDomain{name: "g01"}) // the first group cannot start
	}
	p.east.Kill() // its hypervisor survives
	p.says(p.west.Run("failover", "--force", "--plan", p.plan()), 5, "1 of 20 guests")
	p.runAt(p.home, 0)
	if a, b := len(p.standby.running()), len(second.running()); a+b != 19 || min(a, b) == 0 {
		t.Fatalf("%d and %d guests run", a, b)
	}
	second.virsh("undefine", "g01")
	p.says(p.west.Run("failover", "--force", "--plan", p.plan()), 0)

	p.east.Start()
	r := p.east.Run("failback", "--plan", p.plan(powerOff), "-o", "json")
	var report struct {
		Seconds  float64 `json:"recovery_seconds"`
		Timeline []struct{ Name, Guest string }
	}
	p.home.check(harness.Unless(json.Unmarshal([]byte(r.Stdout), &report) == nil && r.Code == 0, "%s", r))
	if want := "{stop vms/g00} {stop vms/g01} {move the directories } {start vms/g01} {check vms/g01} {start vms/g00}"; !harness.Contains(fmt.Sprint(report.Timeline), want) {
		t.Errorf("the steps %v lack %s", report.Timeline, want)
	}
	t.Log("the guests were down for", time.Duration(report.Seconds)*time.Second)
	p.runAt(p.home, 1, p.guests...)
	p.runAt(p.standby, 0)
	p.runAt(second, 0)
}
