//go:build medium || long

package libvirt_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// libvirtPair is the two hosts of docs/guides/kvm.md, on one network. As on real hosts, sites, gateways and qemu have
// users of their own, and every process dies with its host.
type libvirtPair struct {
	t          *testing.T
	east, west *libvirtHost
	eastLink   *harness.Machine // its network, which outlives a kill
}

// aptStandIn installs the parts of the package that a libvirtHost lacks, from the folder /root/deploy.
const aptStandIn = `#!/bin/sh -e
cd /root/deploy
cp -r systemd/* /etc/systemd/system
install -D -m 644 -t /etc/tidemark systemd/tidemark.env
install libvirt/tidemark-kvm-setup /usr/local/bin
systemd-sysusers "$PWD/systemd/tidemark.sysusers"
`

// bootLibvirtPair boots hosts without sites. West's root can log in at east.
func bootLibvirtPair(t *testing.T) libvirtPair {
	t.Helper()
	p := libvirtPair{t: t, east: newLibvirtHost(t, "east"), west: newLibvirtHost(t, "west")}
	harness.Need(t, "ssh", "dropbear")
	machines := harness.NewNetwork(t, 2)
	p.eastLink = machines[0]
	for i, h := range []*libvirtHost{p.east, p.west} {
		h.network = []string{"nsenter", "--net=/run/netns/" + machines[i].Space, "env", "QEMU_USER=libvirt-qemu"}
		h.write("bin/apt", aptStandIn)
		h.write("bin/systemctl", string(harness.FileOf(t, "../testdata/libvirt/systemctl")))
		h.write("/var/log/units", "")
		h.check(os.CopyFS(h.path("/root/deploy"), os.DirFS(harness.DeployFolder)))
		t.Cleanup(func() { harness.CheckLog(t, h.name+"-units", h.path("/var/log/units")) })
		h.boot()
		h.shell(fmt.Sprintf("printf '%s east.example.org\n%s west.example.org\n' >>/etc/hosts", machines[0].Address, machines[1].Address))
	}
	p.west.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n")
	p.east.write("/root/.ssh/authorized_keys", p.west.shell("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub"))
	p.east.write("/root/.bashrc", "PATH=/usr/local/bin:$PATH\n") // as OpenSSH has it
	p.east.shell("mkdir -p /etc/dropbear; dropbear -R -s &>/dev/null")
	return p
}

// follow pastes each block of a page at the host that it names, and compares what it prints with the page.
func (p libvirtPair) follow(page string) {
	p.t.Helper()
	for _, step := range harness.PageSteps(page) {
		first, _, _ := strings.Cut(step.Commands, "\n")
		h := map[string]*libvirtHost{"# at east": p.east, "# at west": p.west}[first]
		if h == nil {
			p.t.Fatalf("this block names no host:\n%s", step.Commands)
		}
		paste := func() error {
			out, err := h.tryShell("export TIDEMARK_YES=true\n" + step.Commands)
			return errors.Join(harness.Unless(err == nil, "%s%v: %s", step.Commands, err, out), step.Check(out))
		}
		if harness.Contains(step.Commands, "# repeat ") {
			harness.Await(p.t, harness.WaitTimeout, step.Commands, paste)
		} else {
			h.check(paste())
		}
	}
}

// qemuObserver finds guests in the kernel's list of processes, and so trusts neither Tidemark nor libvirt.
type qemuObserver struct {
	hosts map[string]string // names, by machine id
	uuid  *regexp.Regexp
}

// identify returns the host and the domain's UUID of a process in /proc, or nothing if it is no live guest of the hosts.
func (o qemuObserver) identify(process string) (host, uuid string) {
	if match := o.uuid.FindStringSubmatch(harness.TextOf(process + "/cmdline")); match != nil {
		return o.hosts[harness.TextOf(process+"/root/etc/machine-id")], match[1]
	}
	return "", ""
}

// look notes in last where each guest runs, and counts those that have moved.
func (o qemuObserver) look(last map[string]string) (moves int, _ error) {
	processes, err := filepath.Glob("/proc/[0-9]*")
	found := map[string]string{}
	for _, process := range processes {
		host, uuid := o.identify(process)
		if host == "" {
			continue
		}
		if earlier, ok := found[uuid]; ok {
			if other, _ := o.identify(earlier); other != "" && other != host { // it may have ended during this look
				return moves, fmt.Errorf("at %s the guest %s runs at both %s and %s", time.Now().Format(time.StampMilli), uuid, other, host)
			}
		}
		if last[uuid] != "" && last[uuid] != host {
			moves++
		}
		found[uuid], last[uuid] = process, host
	}
	return moves, err
}

// observeGuests watches that no guest has a qemu at two hosts. The function that it returns ends that, and says how often
// a guest has changed its host.
func observeGuests(t *testing.T, hosts ...*libvirtHost) (end func() (moves int, err error)) {
	const interval = 50 * time.Millisecond // libvirt takes longer to start a qemu
	o := qemuObserver{hosts: map[string]string{}, uuid: regexp.MustCompile("^[^\x00]*qemu-system.*\x00-uuid\x00([^\x00]+)")}
	for _, h := range hosts {
		o.hosts[string(harness.FileOf(t, h.path("etc/machine-id")))] = h.name
	}
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	var total int
	var failure error
	watching.Go(func() {
		last := map[string]string{}
		for ended := false; !ended && failure == nil; <-time.After(interval) {
			ended = ctx.Err() != nil
			moves, err := o.look(last)
			total, failure = total+moves, err
		}
	})
	return func() (int, error) {
		cancel()
		watching.Wait()
		return total, failure
	}
}
