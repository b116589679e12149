package deploy_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestOnlyFinalRemovalUnloadsTheSELinuxModule(t *testing.T) {
	script, err := os.ReadFile("release/postremove")
	if err != nil {
		t.Fatal(err)
	}
	// Unloading fails here, which must not fail the removal.
	const tools = `systemctl() { :; }
		semodule() { if [ "$1" = -l ]; then printf "$MODULES"; else echo "ran $*"; return 1; fi; }
	`
	const loaded = `virt\ntidemark\nzebra\n`
	for _, c := range []struct {
		action, modules string
		unloads         bool
	}{
		{"remove", loaded, true},
		{"purge", loaded, true},
		{"0", loaded, true},
		{"0", `tidemark\t1.0\n`, true},
		{"upgrade", loaded, false},
		{"failed-upgrade", loaded, false},
		{"abort-upgrade", loaded, false},
		{"abort-install", loaded, false},
		{"1", loaded, false},
		{"remove", `virt\ntidemark_local\n`, false},
	} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", tools+string(script), "postremove", c.action)
		cmd.Env = append(os.Environ(), "MODULES="+c.modules)
		if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "ran -r tidemark\n") != c.unloads {
			t.Errorf("%+v: %v: %s", c, err, out)
		}
	}
}
