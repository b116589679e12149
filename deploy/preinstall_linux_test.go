package deploy_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// startInstalled starts a shell that passes for a program of that version, and then deletes its file, as an upgrade does.
func startInstalled(t *testing.T, path, version, command string) {
	t.Helper()
	args, folder := strings.Fields(command), filepath.Dir(path)
	// Another process writes the file. Otherwise a child of a parallel test could still have it open when it is run.
	install := exec.CommandContext(t.Context(), "sh", "-ec", `cp /bin/sh "$0"; printf '\nmod\ttidemark\t%s\t\n' "$1" >>"$0"; echo 'echo; read x' >"$2"`,
		path, version, filepath.Join(folder, args[0]))
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Dir = folder
	_, inErr := cmd.StdinPipe() // it runs while that is open
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // it is killed
	_, err := out.Read(make([]byte, 1))
	if err := errors.Join(err, os.Remove(path)); err != nil {
		t.Fatal(err)
	}
}

func TestPackageRefusesAnUpgradeBesideOldProcesses(t *testing.T) {
	script, err := os.ReadFile("release/preinstall")
	if err != nil {
		t.Fatal(err)
	}
	const fifth, sixth = "v0.0.0-20270103022225-ece6a1f47ad2", "v0.0.0-20270109113408-2ee16a148b78"
	const gateway, helper = "gateway --data /var/lib/tidemark-gateway", "map helper vms/db/disk0"
	for _, c := range []struct{ action, program, version, command, names string }{
		{"upgrade", "tidemark", fifth, gateway, "the gateway (process "},
		{"2", "tidemark", "v0.5.0", gateway, "version v0.5.0)"},
		{"upgrade", "tidemark", "v0.2.0+dirty", gateway, "the gateway"},
		{"upgrade", "tidemark", "v0.5.1-0.20270105000000-ffffffffffff", gateway, "the gateway"},
		{"upgrade", "tidemark", "v0.6.0-rc.1", gateway, "the gateway"},
		{"upgrade", "tidemark", "v0.3.0", helper, "the device of vms/db/disk0 (process "},
		{"install", "tidemark", fifth, helper, "the device"}, // it has outlasted a removal
		{"upgrade", "tidemark", sixth, gateway, ""},
		{"2", "tidemark", "v0.6.0", helper, ""},
		{"upgrade", "tidemark", "v0.5.1-0.20270109113408-2ee16a148b78", gateway, ""}, // 0.6.0, from a clone that lacks its tag
		{"upgrade", "tidemark", "v0.10.0", gateway, ""},
		{"upgrade", "tidemark", "(devel)", gateway, ""},
		{"upgrade", "tidemark", fifth, "events --follow", ""},
		{"upgrade", "by-hand", fifth, gateway, ""},
		{"abort-upgrade", "tidemark", fifth, gateway, ""},
		{"upgrade", "", "", "", ""},
	} {
		t.Run(c.action+" "+c.version, func(t *testing.T) {
			bin := t.TempDir()
			if c.program != "" {
				startInstalled(t, filepath.Join(bin, c.program), c.version, c.command)
			}
			out, err := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(string(script), "/usr/bin", bin), "preinstall", c.action).CombinedOutput()
			if c.names == "" {
				if err != nil || len(out) > 0 {
					t.Errorf("%+v: %v: %s", c, err, out)
				}
				return
			}
			for _, want := range []string{c.names, "Through 0.6.0", "With everything stopped"} {
				if err == nil || !strings.Contains(string(out), want) {
					t.Errorf("%+v must be refused with %q: %v: %s", c, want, err, out)
				}
			}
		})
	}
}
