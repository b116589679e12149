package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/deploy"
	"tidemark/internal/freezer"
)

// TestFreezerUnit: it is where gateways and nodes ask, only they may, and it returns with what it has to thaw.
func TestFreezerUnit(t *testing.T) {
	const service, socket = "tidemark-freezer.service", "tidemark-freezer.socket"
	for name, settings := range map[string][]string{
		socket:  {"Socket ListenStream=" + freezer.SocketDefault, "Socket SocketGroup=tidemark", "Socket SocketMode=0660"},
		service: {"Service User=root", "Service Restart=always", "Service RuntimeDirectoryPreserve=yes", "Service PrivateDevices=", "Service PrivateUsers="},
	} {
		u, err := deploy.ReadUnit(unitFolder, name)
		if err != nil {
			t.Fatal(err)
		}
		for _, setting := range settings {
			section, rest, _ := strings.Cut(setting, " ")
			if key, want, _ := strings.Cut(rest, "="); u.Get(section, key) != want {
				t.Errorf("%s: %s is %q, want %q", name, key, u.Get(section, key), want)
			}
		}
	}
	root := systemRoot(t)
	if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", service, socket)); err != nil || out != "" {
		t.Errorf("verify: %v\n%s", err, out)
	}
	out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "security", "--offline=true", "--no-pager", "--root="+root, service))
	if err != nil || !strings.Contains(out, "Service potentially has access to hardware devices") {
		t.Errorf("systemd applies the shared sandbox: %v\n%s", err, out)
	}

	u, _ := deploy.ReadUnit(unitFolder, service)
	dir := t.TempDir()
	words := slices.Concat([]string{program(t)}, command(t, u)[1:], []string{"--socket", dir + "/s", "--state", dir + "/state", "--hooks", dir})
	startUnit(t, u, dir, words, func() {}).stop(t)

	hooks, err := filepath.Glob("freeze.d/*")
	if err != nil || len(hooks) != 2 {
		t.Fatal(hooks, err)
	}
	for _, hook := range hooks {
		if info, err := os.Stat(hook); err != nil || info.Mode()&0o100 == 0 {
			t.Errorf("%s is not executable (%v)", hook, err)
		}
	}
}
