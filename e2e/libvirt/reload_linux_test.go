//go:build medium || long

package libvirt_test

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// watchedHost has its gateway and its watcher among its own processes, so that the gateway can tether its guests' disks.
type watchedHost struct {
	*libvirtHost
	site   *harness.Site
	served *harness.Process // its gateway
}

func startWatchedHost(t *testing.T) *watchedHost {
	t.Helper()
	needLibvirt(t)
	h := &watchedHost{site: harness.StartSite(t, "east"), libvirtHost: startLibvirtHost(t, "hv")}
	h.site.EnsurePool("vms")
	h.startGateway()
	h.startDaemon("watcher", "guest", "watch")
	harness.Await(t, harness.WaitTimeout, "the watcher runs", func() error {
		_, err := os.Stat(h.path("/var/lib/libvirt/tidemark/watcher"))
		return err
	})
	return h
}

// startDaemon runs a command of Tidemark, and leaves its pid in /run/NAME.pid.
func (h *watchedHost) startDaemon(name string, args ...string) *harness.Process {
	h.t.Helper()
	command := h.enter("sh", "-c", `echo $$ >/run/$0.pid && exec "$@"`, name, harness.Program, "--nats-url", h.site.URL())
	p := harness.StartProcess(h.t, name, h.path(name+".log"), slices.Concat([]string{"nsenter"}, command, args)...)
	h.t.Cleanup(h.kill) // first, because a kill of nsenter does not end its child
	return p
}

func (h *watchedHost) startGateway() {
	h.t.Helper()
	h.served = h.startDaemon("gateway", "gateway", "--name", "hv", "--data", "/var/lib/gateway", "--nbd", "unix:/run/tidemark-gateway/nbd")
	h.served.AwaitReady(h.t)
}

func (h *watchedHost) stopGateway() {
	h.t.Helper()
	h.shell(`kill "$(cat /run/gateway.pid)"`)
	h.served.ExitCode(h.t)
}

// expose protects a domain while it runs.
func (h *watchedHost) expose(d libvirtDomain) {
	h.t.Helper()
	h.define(d)
	h.virsh("start", d.name)
	h.must(h.site, "guest", "protect", d.name, "vms/"+d.name)
}

func (h *watchedHost) awaitState(domain, want string) {
	h.t.Helper()
	harness.Await(h.t, harness.WaitTimeout, domain+" is "+want, func() error {
		got := h.virsh("domstate", "--reason", domain)
		return harness.Unless(strings.HasPrefix(got, want), "it is %s", got)
	})
}

// isReloaded checks that a guest runs on from its saved memory, with Tidemark's policy.
func (h *watchedHost) isReloaded(domain string) {
	h.t.Helper()
	h.awaitState(domain, "running (restored)")
	xml := h.virsh("dumpxml", domain)
	h.check(harness.Unless(harness.Contains(xml, "error_policy='stop'") && harness.Contains(xml, `policies="vda=stop"`), "%s runs as %s", domain, xml))
}

// clockLag returns how much a guest's clock lags.
func (h *watchedHost) clockLag(domain string) (time.Duration, error) {
	out, err := h.tryVirsh("domtime", domain)
	if err != nil {
		return 0, fmt.Errorf("%w: %s", err, out)
	}
	seconds, err := strconv.ParseInt(strings.TrimPrefix(out, "Time: "), 10, 64)
	return time.Since(time.Unix(seconds, 0)), err
}

func (h *watchedHost) awaitClockLag(domain string, want time.Duration) {
	h.t.Helper()
	harness.Await(h.t, harness.WaitTimeout, fmt.Sprint("the clock of ", domain, " lags by ", want), func() error {
		lag, err := h.clockLag(domain)
		return harness.Unless(err == nil && (lag-want).Abs() < 10*time.Minute, "it lags by %s: %v", lag, err)
	})
}

// setClockBack stands for a pause of a day.
func (h *watchedHost) setClockBack(domain string) {
	h.t.Helper()
	h.virsh("domtime", domain, "--time", fmt.Sprint(time.Now().Add(-24*time.Hour).Unix()))
	h.awaitClockLag(domain, 24*time.Hour)
}

func TestLibvirtReloadedGuestOutlastsItsGateway(t *testing.T) {
	t.Parallel()
	h, web := startWatchedHost(t), libvirtDomain{name: "web", linux: true}
	h.expose(web)
	first := h.awaitRecord(web)
	h.setClockBack("web")
	h.guestSays(h.site, 0, "would reload", "reload", "web", "--dry-run")
	h.awaitState("web", "running (unpaused)")

	h.guestSays(h.site, 0, "may stand still", "reload", "web")
	h.isReloaded("web")
	h.awaitClockLag("web", 0)
	h.guestSays(h.site, 0, "not exposed", "reload", "web")
	h.guestSays(h.site, 0, "no guest", "reload", "--all")

	h.setClockBack("web")
	h.stopGateway()
	h.awaitState("web", "paused (I/O error)")
	h.startGateway()
	h.awaitRecord(web)
	h.awaitClockLag("web", 0)
	for _, r := range h.heard(web) {
		h.check(harness.Unless(r.state != "error" && r.boot == first.boot, "the guest has written %+v, and at first %+v", r, first))
	}
}

func TestLibvirtReloadWithGenerationIDAndOwnClock(t *testing.T) {
	t.Parallel()
	h, web := startWatchedHost(t), libvirtDomain{name: "web", linux: true}
	h.shell("mkdir -p /etc/tidemark/plans && echo TIDEMARK_GUEST_SET_CLOCK=no >/etc/tidemark/guest.env")
	h.define(web)
	h.virsh("define", h.write("web.xml", strings.Replace(h.virsh("dumpxml", "web"), "</uuid>", "</uuid><genid/>", 1)))
	h.virsh("start", "web")
	h.must(h.site, "guest", "protect", "web", "vms/web")
	h.awaitRecord(web)
	h.setClockBack("web")

	h.guestSays(h.site, 0, "new generation ID", "reload", "web", "--dry-run")
	h.guestSays(h.site, 0, `"new_generation_id": true`, "reload", "web", "-o", "json")
	h.isReloaded("web")
	h.awaitClockLag("web", 24*time.Hour)
}

func TestLibvirtReloadIsInterrupted(t *testing.T) {
	t.Parallel()
	h := startWatchedHost(t)
	// A second hook holds libvirt up, or fails, at the call that a file names.
	h.write("libvirt.etc/hooks/qemu.d/zz-test", `#!/bin/sh
while [ -e "/root/hold-$2" ]; do touch /root/held; sleep 0.1; done
[ ! -e "/root/fail-$2" ] || { echo "the test refuses" >&2; exit 1; }
`)
	reloadUntil := func(name, call string) *harness.Process {
		h.shell("rm -f held; touch hold-" + call)
		reload := h.launch(h.site, "guest", "reload", name)
		harness.Await(t, harness.WaitTimeout, "libvirt calls "+call, func() error {
			_, err := os.Stat(h.path("/root/held"))
			return err
		})
		return reload
	}
	for _, call := range []string{"release", "prepare", "started"} {
		name := "at-" + call
		h.expose(libvirtDomain{name: name, uefi: call == "release"})
		reloadUntil(name, call).Kill()
		h.shell("rm hold-" + call)
		h.must(h.site, "guest", "reload", "--all")
		h.isReloaded(name)
		h.virsh("managedsave", name) // no later reload may take this for its own
	}
	h.guestSays(h.site, 0, "no guest", "reload", "--all")

	h.expose(libvirtDomain{name: "router"})
	hungUp := reloadUntil("router", "release")
	hungUp.Signal(t, syscall.SIGHUP)
	h.shell("rm hold-release")
	hungUp.ExitCode(t)
	h.isReloaded("router")
	h.virsh("destroy", "router")

	h.expose(libvirtDomain{name: "web"})
	h.shell("touch fail-prepare")
	h.guestSays(h.site, 1, "saved memory is intact", "reload", "web")
	h.runsOnly()
	h.shell("rm fail-prepare")
	h.guestSays(h.site, 0, "was interrupted", "reload", "web")
	h.isReloaded("web")
}

func TestLibvirtReloadRefuses(t *testing.T) {
	t.Parallel()
	h := startWatchedHost(t)
	const cd = "/var/lib/libvirt/images/cd.iso"
	h.shell("truncate -s 1M " + cd)
	h.expose(libvirtDomain{name: "cd", devices: `<disk type='file' device='cdrom'><source file='` + cd + `'/><target dev='hdc'/></disk>`})
	h.shell("rm " + cd)
	h.expose(libvirtDomain{name: "paused"})
	h.virsh("suspend", "paused")
	h.expose(libvirtDomain{name: "lost"})
	h.qemuIO("lost", 0, "write -P 7 1M 4k")
	h.site.Must("client", "evict", "vms/lost", "hv")
	h.expose(libvirtDomain{name: "web"})

	h.guestSays(h.site, 5, "lacks "+cd, "reload", "cd")
	h.guestSays(h.site, 5, "is paused", "reload", "paused")
	h.guestSays(h.site, 5, "may not match its disks", "reload", "lost")
	h.guestSays(h.site, 3, "no domain", "reload", "absent")
	h.shell("mount -t tmpfs -o size=300M tmpfs /var/lib/libvirt/qemu/save") // enough, but for the reserve
	h.guestSays(h.site, 1, "keeps free", "reload", "web")
	h.shell("umount /var/lib/libvirt/qemu/save")

	h.guestSays(h.site, 5, "3 of 4 guests", "reload", "--all")
	h.isReloaded("web")
	h.awaitState("paused", "paused (user)")
	h.runsOnly("cd", "lost", "paused", "web")
}
