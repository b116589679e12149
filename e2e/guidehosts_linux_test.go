package e2e_test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"tidemark/deploy"
	"tidemark/internal/harness/sitetest"
)

// kvmStandIns replace the commands that need a whole host. systemctl runs $UNIT with the host's environment files. A
// guest is a qemu-io, which takes its commands from the file NAME.in.
const kvmStandIns = `
chown() { test -e "$3"; }
usermod() { :; }
systemctl() {
	mkfifo "$HOME/ready"
	(set -a; . "$HOME"/etc/tidemark/*.env; XDG_CONFIG_HOME=$HOME/etc; exec $UNIT > "$HOME/ready" 2> "$HOME/log") &
	exec 3< "$HOME/ready"
	read -r -u 3
}
virsh() {
	if [ "$1" = start ]; then
		echo 'write -P 2 0 4k' > "$2.in"
		tail -f "$2.in" | qemu-io -f raw "nbd+unix:///vms/$2/disk0?socket=hv1.sock" > "$2.out" 2>&1 &
	fi
}
`

// kvmHosts are the machines of the guide. Each has its own shell, home, /etc and /var. They share the working folder,
// which stands for the copying of tokens.
type kvmHosts struct {
	t      *testing.T
	dir    string
	shells map[string]*readerShell
}

// localize moves the paths in a text into a host's folder.
func (h kvmHosts) localize(host, text string) string {
	root := filepath.Join(h.dir, host)
	return strings.NewReplacer("/usr/local/bin/", "", "/etc", root+"/etc", "/var/", root+"/var/").Replace(text)
}

// add starts a host's shell. Commands without a context go to the address nats.
func (h kvmHosts) add(host, nats, unitCommand string) {
	h.t.Helper()
	root := filepath.Join(h.dir, host)
	if err := os.MkdirAll(filepath.Join(root, "etc/tidemark"), 0o700); err != nil {
		h.t.Fatal(err)
	}
	h.shells[host] = startReaderShell(h.t, root, "nats://"+nats, "HOME="+root, "XDG_CONFIG_HOME="+root, "UNIT="+unitCommand)
	h.follow(host, pageStep{commands: "cd ..\n"})
	if _, err := h.shells[host].paste(kvmStandIns); err != nil {
		h.t.Fatal(err)
	}
	if unitCommand != "" {
		h.t.Cleanup(func() { keepLog(h.t, host, filepath.Join(root, "log")) })
	}
}

// unitCommand returns what a shipped unit runs at a host, with NBD on the socket HOST.sock.
func (h kvmHosts) unitCommand(host, name string) string {
	h.t.Helper()
	unit, err := deploy.ReadUnit(filepath.Join(deployFolder, "systemd"), name)
	if err != nil {
		h.t.Fatal(err)
	}
	flags := "--http= --nbd unix:" + host + ".sock"
	words, err := unit.Command(map[string]string{"i": host}, map[string]string{"TIDEMARK_FLAGS": flags, "TIDEMARK_GATEWAY_FLAGS": flags})
	if err != nil {
		h.t.Fatal(err)
	}
	return h.localize(host, strings.Join(words, " "))
}

func (h kvmHosts) follow(host string, step pageStep) {
	h.t.Helper()
	step.commands = h.localize(host, step.commands)
	h.shells[host].follow(step)
}

// awaitWrites waits until each guest has had that many writes answered.
func (h kvmHosts) awaitWrites(count int) {
	h.t.Helper()
	for _, name := range []string{"web", "db"} {
		await(h.t, waitTimeout, name+" writes", func() error {
			out := textOf(filepath.Join(h.dir, name+".out"))
			return unless(strings.Count(out, "wrote 4096/4096") == count, "%s", out)
		})
	}
}

// TestSeparateHostsGuide pastes each block of docs/guides/separate-hosts.md at the host that it names, and compares what it prints with the
// page. The guests must then survive a fail-over. TestLibvirtDisk checks the page's XML.
func TestSeparateHostsGuide(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "qemu-io", "qemu-img")
	h := kvmHosts{t: t, dir: shortDir(t), shells: map[string]*readerShell{}}
	page := pageBefore(t, "guides/separate-hosts.md", "## Next steps")
	for name, ip := range map[string]string{"east": "127.0.0.2", "west": "127.0.0.3"} {
		nats := sitetest.FreeAddress(t)
		_, port, _ := net.SplitHostPort(nats)
		page = strings.ReplaceAll(page, "="+name+".example.org", "="+net.JoinHostPort(ip, port))
		h.add(name, nats, h.unitCommand(name, "tidemark-site@.service")+" --nats-listen "+nats)
	}
	h.add("admin", sitetest.FreeAddress(t), "")
	h.add("hv1", sitetest.FreeAddress(t), h.unitCommand("hv1", "tidemark-gateway.service"))
	h.follow("hv1", pageStep{commands: `mkdir -p /var/lib/libvirt/images
for disk in /var/lib/libvirt/images/{web,db}.qcow2; do qemu-img create -f qcow2 $disk 1G; qemu-io -c 'write -P 1 0 8M' $disk; done
`})

	at := regexp.MustCompile(`^# at (east|west|admin|hv1)\n`)
	for _, step := range pageSteps(page) {
		host := at.FindStringSubmatch(step.commands)
		if host == nil {
			t.Fatalf("this block names no host:\n%s", step.commands)
		}
		h.follow(host[1], step)
		if contains(step.commands, "virsh start") {
			h.awaitWrites(1)
		}
	}

	h.follow("admin", pageStep{commands: "tidemark --context west failover vms\n"})
	h.follow("hv1", pageStep{commands: "echo 'write -P 3 4k 4k' | tee -a web.in db.in\n"})
	h.awaitWrites(2)
	for _, name := range []string{"web", "db"} {
		runTool(t, h.dir, "qemu-io", "-r", "-f", "raw", "nbd+unix:///vms/"+name+"/disk0?socket=west.sock",
			"-c", "read -P 2 0 4k", "-c", "read -P 3 4k 4k", "-c", "read -P 1 8k 8184k")
	}
}
