package selinux

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"tidemark/internal/harness/sitetest/tier"
)

const rootContext = "unconfined_u:unconfined_r:unconfined_t:s0\x00"

func kernelWith(enforce, context string) fstest.MapFS {
	return fstest.MapFS{enforceFile: {Data: []byte(enforce)}, contextFile: {Data: []byte(context)}}
}

func TestLoadsWhereSELinuxIsOn(t *testing.T) {
	both := []string{"semodule -i tidemark.cil", "restorecon -R -i /run/tidemark-gateway " + hookFile}
	for name, c := range map[string]struct {
		root fstest.MapFS
		mode mode
		runs []string
	}{
		"AppArmor":   {fstest.MapFS{contextFile: {Data: []byte("unconfined\n")}}, off, nil},
		"no policy":  {kernelWith("0", "kernel\x00"), off, nil},
		"permissive": {kernelWith("0", rootContext), permissive, both},
		"enforcing":  {kernelWith("1", rootContext), enforcing, both},
	} {
		var runs []string
		err := load(t.Context(), c.root, func(_ context.Context, tool string, args ...string) error {
			if tool == "semodule" {
				if given, err := os.ReadFile(args[1]); !bytes.Equal(given, module) {
					t.Errorf("%s: semodule gets %q, %v", name, given, err)
				}
				args[1] = filepath.Base(args[1])
			}
			runs = append(runs, tool+" "+strings.Join(args, " "))
			return nil
		})
		if got := modeOf(c.root); err != nil || got != c.mode || !slices.Equal(runs, c.runs) {
			t.Errorf("%s: mode %d, ran %q: %v", name, got, runs, err)
		}
	}
}

func TestFailureOfEitherToolIsReturned(t *testing.T) {
	failure := errors.New("failure")
	for _, failing := range []string{"semodule", "restorecon"} {
		err := load(t.Context(), kernelWith("1", rootContext), func(_ context.Context, tool string, _ ...string) error {
			if tool == failing {
				return failure
			}
			return nil
		})
		if !errors.Is(err, failure) {
			t.Errorf("%s fails: %v", failing, err)
		}
	}
}

func TestMissingToolNamesItsPackage(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	if err := load(t.Context(), kernelWith("1", rootContext), runTool); err == nil || !strings.Contains(err.Error(), "policycoreutils") {
		t.Error(err)
	}
}

// compile returns the file contexts of a policy that consists of testdata/base.cil and these files.
func compile(t *testing.T, files ...string) (string, error) {
	t.Helper()
	if _, err := exec.LookPath("secilc"); err != nil {
		tier.Missing(t, "secilc is not installed")
	}
	dir := t.TempDir()
	contexts := filepath.Join(dir, "file_contexts")
	args := append([]string{"-o", filepath.Join(dir, "policy"), "-f", contexts, "testdata/base.cil"}, files...)
	if err := runTool(t.Context(), "secilc", args...); err != nil {
		return "", err
	}
	text, err := os.ReadFile(contexts)
	return string(text), err
}

func TestModuleLabelsTheFolderOfTheSocket(t *testing.T) {
	unit, err := os.ReadFile("../../../deploy/systemd/tidemark-gateway.socket")
	if !bytes.Contains(unit, []byte("\nListenStream="+gatewayFolder+"/")) {
		t.Errorf("the gateway's socket is not in %s: %v", gatewayFolder, err)
	}
	contexts, err := compile(t, "testdata/redhat.cil", moduleFile)
	const rest = "(/.*)?\tsystem_u:object_r:qemu_var_run_t:s0\n"
	if want := gatewayFolder + rest + "/var" + gatewayFolder + rest; err != nil || contexts != want {
		t.Errorf("the file contexts are %q, want %q: %v", contexts, want, err)
	}
}

func TestModuleLetsQemuConnect(t *testing.T) {
	if _, err := compile(t, "testdata/redhat.cil", "testdata/never.cil"); err != nil {
		t.Fatalf("without the module: %v", err)
	}
	if _, err := compile(t, "testdata/redhat.cil", "testdata/never.cil", moduleFile); err == nil || !strings.Contains(err.Error(), "neverallow") {
		t.Errorf("the module does not let qemu connect: %v", err)
	}
}

func TestModuleLetsLibvirtRunTheHook(t *testing.T) {
	contexts, err := compile(t, "testdata/hooks.cil", moduleFile)
	if !strings.Contains(strings.ReplaceAll(contexts, `\`, ""), hookFile+"\t--\tsystem_u:object_r:tidemark_hook_exec_t") {
		t.Errorf("the file contexts are %q: %v", contexts, err)
	}
	if _, err := compile(t, "testdata/hooks.cil", "testdata/nohook.cil", moduleFile); err == nil || !strings.Contains(err.Error(), "neverallow") {
		t.Errorf("the module does not let libvirt run the hook: %v", err)
	}
}

// Debian's policy has no unconfined_service_t, and the set-up must not fail there.
func TestModuleFitsAPolicyWithOtherNames(t *testing.T) {
	if _, err := compile(t, moduleFile); err != nil {
		t.Error(err)
	}
}
