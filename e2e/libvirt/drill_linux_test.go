//go:build medium || long

package libvirt_test

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/drill"
)

// drillLab is a hypervisor with guests that are protected at east, and drilled at west.
type drillLab struct {
	*libvirtHost
	east, west *harness.Site
}

// checkOfCopy is a line of a plan with which a guest without a system passes a drill.
const checkOfCopy = "check.command = ['sh', '-c', 'printenv TIDEMARK_DOMAIN | grep ^drill-']\n"

func newDrillLab(t *testing.T) drillLab {
	needLibvirt(t)
	east, west := harness.Pair(t)
	return drillLab{startLibvirtHost(t, "hv", east, west), east, west}
}

func (l drillLab) protectAndMirror(domain string) {
	l.t.Helper()
	l.must(l.east, "guest", "protect", domain, "vms/"+domain)
	l.west.Must("mirror", "add", "vms/"+domain)
	harness.AwaitLevel(l.t, l.east, l.west, "vms/"+domain)
}

// inventory lists all that a drill could leave.
func (l drillLab) inventory() string {
	clones := 0
	for _, p := range harness.Query[[]api.PlanDrills](l.west, "drill", "list") {
		clones += len(p.Clones)
	}
	return fmt.Sprintln(clones, l.shell(`virsh -q 'list --all --name; net-list --all --name; nwfilter-list; pool-list --all --name' | sort
		ls /sys/class/net; find /var/lib/libvirt/{tidemark,qemu/nvram,swtpm,dnsmasq} /var/log/{,swtpm/}libvirt -type f 2>/dev/null | sort`))
}

func (l drillLab) demandInventory(want string) {
	l.t.Helper()
	got := l.inventory()
	l.check(harness.Unless(got == want, "got\n%s\nwant\n%s", got, want))
}

// drill runs the command, and checks its exit code and a part of its output.
func (l drillLab) drill(code int, part, plan string, flags ...string) harness.Result {
	l.t.Helper()
	r := l.run(l.west, append([]string{"drill", "--plan", plan}, flags...)...)
	l.check(harness.Unless(r.Code == code && harness.Contains(r.Stdout+r.Stderr, part), "want exit code %d and %q: %s", code, part, r))
	return r
}

// demandRecorded checks the failure that the site has for its first plan, or with "" a pass.
func (l drillLab) demandRecorded(failure string) {
	l.t.Helper()
	last := harness.Query[[]api.PlanDrills](l.west, "drill", "list")[0].Last
	l.check(harness.Unless(last != nil && last.Passed == (failure == "") && harness.Contains(last.Detail, failure), "the site has %+v, want %q", last, failure))
}

// succeedsIn runs a script in a Linux guest, through its agent.
func (l drillLab) succeedsIn(domain, script string) bool {
	l.t.Helper()
	var answer struct {
		Return struct {
			PID, ExitCode, Signal int
			Exited                bool
		}
	}
	ask := func(format string, arg any) {
		l.check(json.Unmarshal([]byte(l.virsh("qemu-agent-command", domain, fmt.Sprintf(format, arg))), &answer))
	}
	ask(`{"execute":"guest-exec","arguments":{"path":"/bin/sh","arg":["-c",%q]}}`, script)
	harness.Await(l.t, harness.WaitTimeout, script, func() error {
		ask(`{"execute":"guest-exec-status","arguments":{"pid":%d}}`, answer.Return.PID)
		return harness.Unless(answer.Return.Exited, "it still runs")
	})
	return answer.Return.ExitCode == 0 && answer.Return.Signal == 0
}

// forwardedPorts is the firewall of a host with containers. It counts the packets that have left a drill, by their way.
const forwardedPorts = `
	sysctl -qw net.bridge.bridge-nf-call-ip{,6}tables=1 net.ipv4.ip_forward=1 net.ipv6.conf.all.{forwarding=1,disable_ipv6=0}
	iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport 8080 -j DNAT --to 172.17.0.2:1
	iptables -I FORWARD -o docker0 -j ACCEPT
	ip6tables -I FORWARD -o docker0 -j ACCEPT
	nft -f - <<-END
		table inet ports {
			chain forwarded {
				type nat hook prerouting priority -110
				tcp dport 8081 dnat ip6 to [fd01::2]:2
				tcp dport 64900-64999 dnat ip to 172.17.0.2:3
				tcp dport 8082 redirect to :4
			}
			chain left {
				type filter hook postrouting priority 200
				oifname docker0 tcp dport 1 counter comment docker
				oifname docker0 tcp dport 2 counter comment ipv6
				oifname docker0 tcp dport 3 counter comment check
			}
			chain arrived {
				type filter hook input priority -200
				tcp dport 4 counter comment redirected
				tcp dport 5 counter comment direct
			}
		}
	END`

// demandNoLeak has the second of two kept copies try the ports that its host forwards, before and after a reload of the
// host's firewall. router is the host's address, and card is what domiflist says of that copy. In the end, it is no
// longer isolated.
func (l drillLab) demandNoLeak(copies []string, router string, card []string) {
	l.t.Helper()
	l.shell(`ip link add docker0 type veth peer container; ip link set container up; ip link set docker0 up
		ip addr add 172.17.0.1/16 dev docker0; ip addr add fd01::1/64 dev docker0 nodad
		for to in 172.17.0.2 fd01::2; do ip neigh add $to lladdr 02:00:00:00:00:02 dev docker0; done`)
	defer l.shell("ip link delete docker0")
	// The frames for 172.17.0.1 are addressed to the other copy, like those of a guest whose router is in the drill.
	l.check(harness.Unless(l.succeedsIn(copies[0], "ip addr add fd00::8/64 dev eth0") && l.succeedsIn(copies[1],
		"ip addr add fd00::9/64 dev eth0 && ip route add 172.17.0.1 via 192.168.122.8 && until ping -c 1 -W 1 fd00::8; do sleep 1; done"), "no addresses"))
	leaks := func() (ways []string) {
		l.succeedsIn(copies[1], fmt.Sprintf("for to in '172.17.0.1 8080' 'fd00::8 8081' '%s 64900' '192.168.122.8 8082' '%[1]s 5'; do nc -w 2 $to </dev/null & done; wait", router))
		for _, counted := range regexp.MustCompile(`packets [1-9].* comment "(.*)"`).FindAllStringSubmatch(l.shell("nft list table inet ports"), -1) {
			ways = append(ways, counted[1])
		}
		return ways
	}

	l.shell(forwardedPorts)
	if ways := leaks(); len(ways) > 0 {
		l.t.Errorf("packets have left the drill: %s", ways)
	}
	l.virsh("nwfilter-binding-delete", card[0]) // with the legacy ebtables, the flush would spare it
	l.shell("nft flush ruleset" + forwardedPorts)
	if ways := leaks(); len(ways) > 0 {
		l.t.Errorf("after a reload of the firewall, packets have left the drill: %s", ways)
	}
	l.shell(`tc qdisc delete dev "$(virsh net-info ` + card[2] + ` | sed -n 's/^Bridge: *//p')" ingress`)
	if ways := leaks(); len(ways) != 5 {
		l.t.Errorf("without isolation, packets leave only by %s", ways)
	}
}

func TestLibvirtDrillIsIsolated(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	harness.Need(t, "nft", "iptables", "tc")
	db, web := libvirtDomain{name: "db", linux: true, uefi: true}, libvirtDomain{name: "web", linux: true}
	for _, d := range []libvirtDomain{db, web} {
		l.define(d)
		l.virsh("start", "--paused", d.name)
		l.protectAndMirror(d.name)
	}
	before := l.inventory()
	plan := l.write("vms.toml", `scope = "vms"
		groups = [{name = "front", guests = ["web"], before = ["touch", "failed-over"]}]
		hooks.after-start = ["touch", "failed-over"]
		targets = {data-age = "10m", recovery-time = "15m"}
		drill.guests.web = {port = 80, agent = true}
		drill.hooks.after-start = ["echo", "<b>hook</b>"]`)
	// A port check runs in the host's network, from which only this relay leads to the site.
	relay := l.write("relay", fmt.Sprintf("#!/bin/sh\nexec nsenter --net=/proc/%d/ns/net busybox nc %s\n", os.Getpid(), strings.Replace(l.west.NATS, ":", " ", 1)))
	harness.StartProcess(t, "relay", l.path("relay.log"), "nsenter", "--target", fmt.Sprint(l.first), "--net", "busybox", "nc", "-ll", "-p", "4222", "-e", relay)
	harness.Await(t, harness.WaitTimeout, "the relay listens", func() error { return harness.Unless(harness.Contains(l.shell("ss -ltn"), ":4222"), "not yet") })
	t.Log(l.shell("tidemark --nats-url nats://127.0.0.1:4222 drill --keep --report /root/drill.html --plan " + plan))
	l.demandRecorded("")
	page := harness.TextOf(l.path("/root/drill.html"))
	if strings.Count(page, "data:image/png") != 2 || !harness.Contains(page, "&lt;b&gt;hook") || !harness.Contains(page, "port 80 is open") || harness.Contains(page, "Left out") {
		t.Errorf("the report is %s", page)
	}
	if _, err := os.Stat(l.path("failed-over")); err == nil {
		t.Error("a hook of the fail-over has run")
	}

	copies := slices.DeleteFunc(l.running(), func(name string) bool { return !strings.HasPrefix(name, "drill-") })
	card := strings.Fields(l.virsh("domiflist", copies[1])) // its device, type and network
	bridge := regexp.MustCompile(`ip address='(.*?)'`).FindStringSubmatch(l.virsh("net-dumpxml", card[2]))[1]
	toHost := "echo " + bridge + " >/router; nc -w 2 " + bridge + " 7000 </last"
	if !l.succeedsIn(copies[0], "ip addr add 192.168.122.8/24 dev eth0") ||
		!l.succeedsIn(copies[1], "ip addr add 192.168.122.9/24 dev eth0 && ping -c 1 -W 60 192.168.122.8") {
		t.Error("the copies do not reach each other at static addresses")
	}
	if l.succeedsIn(copies[1], toHost) || harness.TextOf(l.path("heard")) != "" {
		t.Errorf("a copy has reached its host: %s", harness.TextOf(l.path("heard")))
	}
	l.demandNoLeak(copies, bridge, card)
	l.awaitRecord(web) // so the filters were what kept it away

	l.drill(0, "removed", plan, "--clean")
	l.demandInventory(before)
	if written := web.recordsOn(t, l.east.URI("vms/web/vda")); len(written) > 0 {
		t.Errorf("the real disk has a copy's writes: %v", written)
	}
}

func TestLibvirtDrillBootsNoCopyThatIsNotIsolated(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	l.define(libvirtDomain{name: "web"})
	l.protectAndMirror("web")
	plan := l.write("a.toml", "scope = 'vms'\n"+checkOfCopy)
	for change, want := range map[string]string{
		`s/| started //`: "has not isolated its network", // like an earlier Tidemark
		`s/^umask/xml=$(echo "$xml" | sed "s,bridge=.drill,\&x,"); &/`: "cannot be isolated",
	} {
		l.shell("hook=/etc/libvirt/hooks/qemu.d/tidemark; cp -n $hook /root/hook || true; sed '" + change + "' /root/hook >$hook")
		l.drill(1, want, plan, "--keep")
		l.check(harness.Unless(len(l.running()) == 0, "a copy runs: %s", l.running()))
	}
}

func TestLibvirtDrillRemovesOnlyItsOwn(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	l.define(libvirtDomain{name: "web"})
	l.define(libvirtDomain{name: "drill-web-abcdef"})
	l.protectAndMirror("web")
	const passing = "scope = 'vms'\n" + checkOfCopy
	l.drill(0, "runs as drill-web-", l.write("other.toml", passing), "--keep")
	before := l.inventory()

	plan := l.write("a.toml", "scope = 'vms'\ncheck.command = ['sh', '-c', 'touch checking; false']")
	begin := func() *harness.Process {
		p := l.launch(l.west, "drill", "--plan", plan)
		harness.Await(t, harness.WaitTimeout, "the drill checks its guest", func() error { return os.Remove(l.path("checking")) })
		return p
	}
	first := begin()
	l.drill(5, "another drill", plan)
	l.drill(5, "another drill", plan, "--clean")
	first.Signal(t, syscall.SIGTERM)
	l.check(harness.Unless(first.ExitCode(t) == 1, "after SIGTERM: %s", first.LastWords()))
	l.demandRecorded("interrupted")
	l.demandInventory(before)

	os.Remove(l.path("checking"))
	begin().Kill()
	l.check(harness.Unless(len(l.running()) == 2, "the killed drill has left no guest"))
	l.drill(0, `"up"`, l.write("a.toml", passing), "-o", "json")
	l.demandRecorded("")
	l.demandInventory(before)
}

func TestLibvirtDrillFails(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	l.define(libvirtDomain{name: "web"})
	l.protectAndMirror("web")
	l.east.Must("mark", "create", "vms/web", "whole")
	before := l.inventory()
	const up = checkOfCopy
	fails := func(code int, why, settings string, flags ...string) (page string) {
		t.Helper()
		os.Remove(l.path("page"))
		l.drill(code, why, l.write("a.toml", "scope = 'vms'\n"+settings), append([]string{"--report", l.path("page")}, flags...)...)
		l.demandRecorded(why)
		l.demandInventory(before)
		return harness.TextOf(l.path("page"))
	}
	page := fails(1, "not up after", "check.timeout = '1s'")
	l.check(harness.Unless(harness.Contains(page, "FAILED") && harness.Contains(page, "data:image/png"), "the report is %s", page))
	page = fails(2, "colour", "colour = 1")
	l.check(harness.Unless(harness.Contains(page, "FAILED"), "the report is %s", page))
	fails(1, "without the drill's copy", "check.command = 'true'")
	fails(1, "interrupted", "check.command = ['sh', '-c', 'kill -HUP $PPID; false']")
	fails(1, "no such guest", up+"groups = [{guests = ['mail']}]")
	fails(1, "cannot reach libvirt", "sites.west.hypervisors = ['qemu+unix:///system?socket="+l.path("absent")+"']")
	fails(1, "hook before-start", up+"drill.hooks.before-start = 'false'")
	fails(1, "hook after-start", up+"drill.hooks.after-start = 'false'")
	fails(1, "no network", up+"drill.networks.default = 'lab'")
	fails(1, "cannot be written", up, "--report", l.path("absent/page"))
	fails(1, "did not end within", "", "--limit", "1s")
	l.drill(0, "restoring that moment", l.write("a.toml", "scope = 'vms'\n"+up), "--at", "whole")

	l.shell("truncate -s 1M /var/tmp/late; virsh attach-disk --config web /var/tmp/late vdb")
	l.run(l.east, "guest", "sync")
	harness.AwaitLevel(t, l.east, l.west, "vms/web")
	fails(1, "stay at its host: vdb", up)
	fails(1, "stay at its host: vdb", up, "--at", "whole")
	l.must(l.east, "guest", "protect", "web", "vms/web", "--skip", "vdb")
	harness.AwaitLevel(t, l.east, l.west, "vms/web")
	before = l.inventory()
	l.drill(0, "vdb (/var/tmp/late) is skipped on purpose", l.path("a.toml"))

	l.west.Must("mirror", "pause", "vms/web")
	fails(1, "its replica is paused", up, "--at", "whole")
	l.east.CreateImage("vms/mail/vda", "1M")
	fails(1, "vms/mail: this site has no replica", up)
}

func TestLibvirtDrillBootsTheGuestsThatFit(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	l.define(libvirtDomain{name: "large"})
	l.define(libvirtDomain{name: "small"})
	l.virsh("setmaxmem", "large", "8T", "--config")
	l.protectAndMirror("large")
	l.protectAndMirror("small")
	r := l.drill(1, "it needs 8TiB of memory", l.write("a.toml", "scope = 'vms'\n"+checkOfCopy), "-o", "json")
	var report drill.Report
	l.check(json.Unmarshal([]byte(r.Stdout), &report))
	l.check(harness.Unless(len(report.Guests) == 2, "%s", r))
	for _, g := range report.Guests {
		fits := g.Guest == "vms/small"
		l.check(harness.Unless(g.State.OK() == fits && (len(g.Problems) == 0) == fits, "%s: %s", g.Guest, r))
	}
}

// What libvirt adds to a definition, and the secure boot that it chooses, must pass the allow-list.
func TestLibvirtDrillKeepsTheHardware(t *testing.T) {
	t.Parallel()
	l := newDrillLab(t)
	d := libvirtDomain{name: "desk", devices: `<graphics type='vnc' autoport='yes'/><sound model='ich9'/><input type='tablet' bus='usb'/>
		<disk device='cdrom'><target dev='sdb' bus='sata'/></disk><rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
		<watchdog model='i6300esb'/><tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>`}
	l.shell("qemu-img create -f qcow2 " + d.file(0) + " 64M")
	l.virsh("define", l.write("desk.xml", strings.NewReplacer("<os>", "<genid/><clock offset='localtime'/><os firmware='efi'>", "'pc'", "'q35'",
		"<controller type='usb' model='none'/><memballoon model='none'/>", "").Replace(d.xml())))
	l.protectAndMirror(d.name)
	plan := l.write("a.toml", "scope = 'vms'\n"+checkOfCopy)
	l.drill(0, "passed", plan) // it has no UEFI variables yet
	l.virsh("start", "--paused", d.name)
	l.must(l.east, "guest", "sync")
	harness.AwaitLevel(t, l.east, l.west, "vms/desk")
	r := l.drill(0, "passed", plan, "--keep")
	l.check(harness.Unless(!harness.Contains(r.Stdout, "left out"), "%s", r))
	hardware := func(domain string) []string {
		return regexp.MustCompile(`<(address|mac|model|controller|loader|smm) .*`).FindAllString(l.virsh("dumpxml", domain), -1)
	}
	want, got := hardware(d.name), hardware(l.running()[1])
	l.check(harness.Unless(slices.Equal(got, want), "got %q, want %q", got, want))
}
