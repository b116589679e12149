//go:build medium || long

package libvirt_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
)

// stepCounter passes a command's connections on to sites and hypervisors. Each piece that the command sends is a step.
type stepCounter struct {
	t       *testing.T
	left    atomic.Int64 // steps; later ones are dropped
	reached chan struct{}
}

// proxy returns an address that leads to another.
func (c *stepCounter) proxy(network, to string) string {
	l, err := net.Listen(network, map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(harness.ShortDir(c.t), "proxy")}[network])
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = l.Close() }) // nothing is written to it
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go c.pass(client, network, to)
		}
	}()
	return l.Addr().String()
}

// pass leaves it to the command to report a broken connection.
func (c *stepCounter) pass(client net.Conn, network, to string) {
	defer client.Close()
	server, err := net.Dial(network, to)
	if err != nil {
		return
	}
	defer server.Close()
	go io.Copy(client, server)
	piece := make([]byte, 1<<20)
	for n, err := client.Read(piece); err == nil; n, err = client.Read(piece) {
		left := c.left.Add(-1)
		if left >= 0 {
			_, _ = server.Write(piece[:n])
		}
		if left == 0 {
			c.reached <- struct{}{}
		}
	}
}

// killedCommands is two sites with a hypervisor each, and guests without an operating system.
type killedCommands struct {
	*stepCounter
	random     *rand.Rand
	east, west *harness.Site
	hosts      map[*harness.Site]*libvirtHost
	uris       map[*harness.Site]string // through the counter
	guests     []libvirtDomain
	steps      map[string]int64 // of each kind of command, when it was not killed
	written    int
}

// unlimitedSteps is more than any command takes.
const unlimitedSteps = 1 << 40

func newKilledCommands(t *testing.T) *killedCommands {
	needLibvirt(t)
	k := &killedCommands{
		stepCounter: &stepCounter{t: t, reached: make(chan struct{}, 1)}, random: seeded.Rand(t),
		hosts: map[*harness.Site]*libvirtHost{}, uris: map[*harness.Site]string{}, steps: map[string]int64{},
		guests: []libvirtDomain{{name: "db", disks: 2}, {name: "web"}},
	}
	k.east, k.west = harness.Pair(t)
	k.west.Must("mirror", "add", "vms/...")
	plan := "scope = 'vms'\ngroups = [{ guests = ['db'] }]\ncheck.command = ['true']\nstop = { timeout = '100ms', power-off = true }\n" +
		"drill.guests = { db.command = 'true', web.command = 'true' }\n"
	for _, s := range []*harness.Site{k.west, k.east} {
		k.hosts[s] = startLibvirtHost(t, s.Name, k.east, k.west)
		k.uris[s] = "qemu+unix:///system?socket=" + k.proxy("unix", k.hosts[s].path("libvirt/libvirt-sock"))
		plan += fmt.Sprintf("sites.%s.hypervisors = [%q]\n", s.Name, k.uris[s])
		k.run(unlimitedSteps, "context add "+s.Name+" --nats-url nats://"+k.proxy("tcp", s.NATS))
	}
	k.hosts[k.west].write("/root/vms.toml", plan)
	for _, d := range k.guests {
		h := k.hosts[k.east]
		h.define(d)
		h.virsh("autostart", d.name)
		h.virsh("start", d.name)
		h.must(k.east, "guest", "protect", d.name, "vms/"+d.name)
	}
	k.checkAt(k.east, k.west)
	observed := observeGuests(t, k.hosts[k.east], k.hosts[k.west])
	t.Cleanup(func() {
		if _, err := observed(); err != nil {
			t.Error(err)
		}
	})
	return k
}

// run runs a command at west's hypervisor, and kills it after a number of steps. If it ends earlier, it must succeed.
func (k *killedCommands) run(steps int64, command string) (taken int64) {
	k.t.Helper()
	k.left.Store(steps)
	p := k.hosts[k.west].begin(append([]string{"env", "XDG_CONFIG_HOME=/root", "TIDEMARK_YES=true", harness.Program}, strings.Fields(command)...)...)
	select {
	case <-k.reached:
		p.Kill()
		k.t.Logf("killed after %d steps: %s", steps, command)
	case <-p.Ended:
		if p.Err != nil {
			k.t.Fatalf("%s: %v\n%s%s", command, p.Err, &p.Out, p.LastWords())
		}
	case <-time.After(libvirtTimeout):
		k.t.Fatalf("%s hangs\n%s", command, p.LastWords())
	}
	return steps - k.left.Load()
}

// finish kills a command twice at random steps, and then lets it end. The first command of a kind only counts the steps.
func (k *killedCommands) finish(kind, args string) {
	k.t.Helper()
	command := kind + " " + args
	if k.steps[kind] == 0 {
		k.steps[kind] = k.run(unlimitedSteps, command)
		k.t.Logf("%s takes %d steps", kind, k.steps[kind])
		return
	}
	for range 2 {
		k.run(1+int64(k.random.Float64()*float64(k.steps[kind])), command)
	}
	k.run(unlimitedSteps, command)
}

// checkAt demands that the guests run at one site only, with all that they have written. They then write more.
func (k *killedCommands) checkAt(primary, replica *harness.Site) {
	k.t.Helper()
	h := k.hosts[primary]
	if here, there := h.running(), k.hosts[replica].running(); !slices.Equal(here, []string{"db", "web"}) || len(there) > 0 {
		k.t.Fatalf("%s runs %v, and %s runs %v", primary.Name, here, replica.Name, there)
	}
	for _, d := range k.guests {
		state := h.virsh("domstate", d.name)
		h.check(harness.Unless(state == "running", "%s is %s", d.name, state))
		for disk := range max(1, d.disks) {
			h.qemuIO(d.name, disk, fmt.Sprintf("write -f -P %d %dk 4k", 1+disk, 4*k.written))
			harness.RunTool(k.t, "", "qemu-io", "-r", "-f", "raw", primary.URI(fmt.Sprintf("vms/%s/vd%c", d.name, 'a'+disk)),
				"-c", fmt.Sprintf("read -P %d 0 %dk", 1+disk, 4*k.written+4))
		}
		harness.AwaitLevel(k.t, primary, replica, "vms/"+d.name)
	}
	k.written++
}

const killedRounds = 3

func TestLibvirtKilledMoves(t *testing.T) {
	t.Parallel()
	k := newKilledCommands(t)
	for range killedRounds {
		k.finish("failover", "--context west --plan vms.toml")
		k.checkAt(k.west, k.east)
		k.finish("failback", "--context east --plan vms.toml")
		k.checkAt(k.east, k.west)
	}
}

func TestLibvirtKilledRecovery(t *testing.T) {
	t.Parallel()
	k := newKilledCommands(t)
	lost := k.hosts[k.east]
	for range killedRounds {
		lost.kill()
		k.east.Kill()
		k.finish("failover", "--context west --force --plan vms.toml")
		k.east.Start()
		lost.boot()
		k.finish("failback", "--context east --plan vms.toml")
		k.checkAt(k.east, k.west)
	}
}

func TestLibvirtKilledDrills(t *testing.T) {
	t.Parallel()
	k := newKilledCommands(t)
	inventory := func() string {
		return k.hosts[k.west].shell("virsh list --all; virsh net-list --all; virsh nwfilter-list; find /var/lib/libvirt -path '*/tidemark/*' -type f") +
			fmt.Sprintln(strings.Count(k.west.Must("dir", "list", "vms"), "\n"), "lines of directories")
	}
	before := inventory()
	for range killedRounds {
		k.finish("drill", "--context west --plan vms.toml")
		if after := inventory(); after != before {
			t.Fatalf("before the drills west had\n%s\nand now it has\n%s", before, after)
		}
		k.checkAt(k.east, k.west)
	}
}

// TestLibvirtKilledStarts moves a guest between the hypervisors of one site, each time with an edited definition.
func TestLibvirtKilledStarts(t *testing.T) {
	t.Parallel()
	k := newKilledCommands(t)
	from, to := k.east, k.west
	for round := range 2 * killedRounds {
		edit := fmt.Sprint("round ", round)
		k.hosts[from].virsh("desc", "db", "--config", edit)
		k.finish("guest sync", "db --context east --connect "+k.uris[from])
		k.hosts[from].virsh("destroy", "db")
		k.finish("guest start", "vms/db --context east --connect "+k.uris[to])
		if got := k.hosts[to].virsh("desc", "db", "--live"); got != edit {
			t.Fatalf("in %s, db runs with the definition of %s", edit, got)
		}
		if _, err := k.hosts[from].tryVirsh("start", "db"); err == nil {
			t.Fatalf("db also starts at %s", from.Name)
		}
		from, to = to, from
	}
	k.checkAt(k.east, k.west)
}
