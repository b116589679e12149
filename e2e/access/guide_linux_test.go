//go:build medium || long

package access_test

import (
	"net"
	"regexp"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestSeparateHostsGuide pastes each block of docs/guides/separate-hosts.md at the host that it names, and compares what it prints with the
// page. The guests must then survive a fail-over. TestLibvirtDisk checks the page's XML.
func TestSeparateHostsGuide(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "qemu-io", "qemu-img")
	h := harness.KvmHosts{T: t, Dir: harness.ShortDir(t), Shells: map[string]*harness.ReaderShell{}}
	page := harness.PageBefore(t, "guides/separate-hosts.md", "## Next steps")
	for name, ip := range map[string]string{"east": "127.0.0.2", "west": "127.0.0.3"} {
		nats := sitetest.FreeAddress(t)
		_, port, _ := net.SplitHostPort(nats)
		page = strings.ReplaceAll(page, "="+name+".example.org", "="+net.JoinHostPort(ip, port))
		h.Add(name, nats, h.UnitCommand(name, "tidemark-site@.service")+" --nats-listen "+nats)
	}
	h.Add("admin", sitetest.FreeAddress(t), "")
	h.Add("hv1", sitetest.FreeAddress(t), h.UnitCommand("hv1", "tidemark-gateway.service"))
	h.Follow("hv1", harness.PageStep{Commands: `mkdir -p /var/lib/libvirt/images
for disk in /var/lib/libvirt/images/{web,db}.qcow2; do qemu-img create -f qcow2 $disk 1G; qemu-io -c 'write -P 1 0 8M' $disk; done
`})

	at := regexp.MustCompile(`^# at (east|west|admin|hv1)\n`)
	for _, step := range harness.PageSteps(page) {
		host := at.FindStringSubmatch(step.Commands)
		if host == nil {
			t.Fatalf("this block names no host:\n%s", step.Commands)
		}
		h.Follow(host[1], step)
		if harness.Contains(step.Commands, "virsh start") {
			h.AwaitWrites(1)
		}
	}

	h.Follow("admin", harness.PageStep{Commands: "tidemark --context west failover vms\n"})
	h.Follow("hv1", harness.PageStep{Commands: "echo 'write -P 3 4k 4k' | tee -a web.in db.in\n"})
	h.AwaitWrites(2)
	for _, name := range []string{"web", "db"} {
		harness.RunTool(t, h.Dir, "qemu-io", "-r", "-f", "raw", "nbd+unix:///vms/"+name+"/disk0?socket=west.sock",
			"-c", "read -P 2 0 4k", "-c", "read -P 3 4k 4k", "-c", "read -P 1 8k 8184k")
	}
}
