//go:build medium || long

package libvirt_test

import (
	"testing"

	"tidemark/e2e/harness"
)

// West knows east by a name in its ssh configuration. East loses only its site, so its gateway follows to west, and waits
// there for the guest that the fail-over has killed.
func TestLibvirtPlanOverSSH(t *testing.T) {
	t.Parallel()
	p := bootLibvirtPair(t)
	p.follow(harness.PageBefore(t, kvmGuide, "## Protect the guests"))
	p.east.define(libvirtDomain{name: "web"})
	p.east.shell("virsh start --paused web; tidemark guest protect web vms/web")
	p.west.write("/root/.ssh/config", "Host other\nHostName east.example.org\n")
	p.west.write("/root/vms.toml", "scope = 'vms'\ncheck.agent = false\nsites.east.hypervisors = 'qemu+ssh://other/system'")
	harness.Await(t, harness.WaitTimeout, "the plan has no problems", func() error {
		out, err := p.west.tryShell("tidemark plan check vms.toml")
		return harness.Unless(err == nil, "%s", out)
	})
	p.east.shell(`kill -9 $(ss -Hltnp "sport = 4222" | grep -oP -m 1 "pid=\K[0-9]+")`) // the site, in its host's namespaces
	out := p.west.shell("tidemark failover --force --plan vms.toml")
	if harness.Contains(out, "POSSIBLY RUNNING") || len(p.east.running()) != 0 || len(p.west.running()) != 1 {
		t.Errorf("east runs %q, and west %q: %s", p.east.running(), p.west.running(), out)
	}
	p.west.qemuIO("web", 0, "write -f -P 1 1M 4k")
}
