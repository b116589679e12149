package harness

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/deploy"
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

// KvmHosts are the machines of the guide. Each has its own shell, home, /etc and /var. They share the working folder,
// which stands for the copying of tokens.
type KvmHosts struct {
	T      *testing.T
	Dir    string
	Shells map[string]*ReaderShell
}

// localize moves the paths in a text into a host's folder.
func (h KvmHosts) localize(host, text string) string {
	root := filepath.Join(h.Dir, host)
	return strings.NewReplacer("/usr/local/bin/", "", "/etc", root+"/etc", "/var/", root+"/var/").Replace(text)
}

// Add starts a host's shell. Commands without a context go to the address nats.
func (h KvmHosts) Add(host, nats, unitCommand string) {
	h.T.Helper()
	root := filepath.Join(h.Dir, host)
	if err := os.MkdirAll(filepath.Join(root, "etc/tidemark"), 0o700); err != nil {
		h.T.Fatal(err)
	}
	h.Shells[host] = StartReaderShell(h.T, root, "nats://"+nats, "HOME="+root, "XDG_CONFIG_HOME="+root, "UNIT="+unitCommand)
	h.Follow(host, PageStep{Commands: "cd ..\n"})
	if _, err := h.Shells[host].paste(kvmStandIns); err != nil {
		h.T.Fatal(err)
	}
	if unitCommand != "" {
		h.T.Cleanup(func() { KeepLog(h.T, host, filepath.Join(root, "log")) })
	}
}

// UnitCommand returns what a shipped unit runs at a host, with NBD on the socket HOST.sock.
func (h KvmHosts) UnitCommand(host, name string) string {
	h.T.Helper()
	unit, err := deploy.ReadUnit(filepath.Join(DeployFolder, "systemd"), name)
	if err != nil {
		h.T.Fatal(err)
	}
	flags := "--http= --nbd unix:" + host + ".sock"
	words, err := unit.Command(map[string]string{"i": host}, map[string]string{"TIDEMARK_FLAGS": flags, "TIDEMARK_GATEWAY_FLAGS": flags})
	if err != nil {
		h.T.Fatal(err)
	}
	return h.localize(host, strings.Join(words, " "))
}

func (h KvmHosts) Follow(host string, step PageStep) {
	h.T.Helper()
	step.Commands = h.localize(host, step.Commands)
	h.Shells[host].Follow(step)
}

// AwaitWrites waits until each guest has had that many writes answered.
func (h KvmHosts) AwaitWrites(count int) {
	h.T.Helper()
	for _, name := range []string{"web", "db"} {
		Await(h.T, WaitTimeout, name+" writes", func() error {
			out := TextOf(filepath.Join(h.Dir, name+".out"))
			return Unless(strings.Count(out, "wrote 4096/4096") == count, "%s", out)
		})
	}
}
