//go:build medium || long

package clients_test

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestLibnbd uses nbdinfo and nbdcopy, both ways, over several connections.
func TestLibnbd(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "nbdinfo", "nbdcopy")
	s := harness.StartSite(t, "east")
	for _, image := range []string{"vms/prod/disk", "vms/prod/other"} {
		s.CreateImage(image, "32MiB")
	}
	dir, uri := t.TempDir(), s.URI("vms/prod/disk")
	raw, back := filepath.Join(dir, "in.raw"), filepath.Join(dir, "back.raw")
	someFile(t, raw, 32<<20)
	harness.RunTool(t, dir, "nbdcopy", "--flush", raw, uri)
	harness.RunTool(t, dir, "nbdcopy", uri, back)
	harness.SameFile(t, raw, back)
	// From one export to another, and zeroes over what was there.
	harness.RunTool(t, dir, "nbdcopy", "--allocated", uri, s.URI("vms/prod/other"))
	harness.RunTool(t, dir, "nbdcopy", s.URI("vms/prod/other"), back)
	harness.SameFile(t, raw, back)
	sparse := filepath.Join(dir, "sparse.raw")
	harness.RunTool(t, dir, "truncate", "-s", "32M", sparse)
	harness.RunTool(t, dir, "nbdcopy", "--allocated", sparse, s.URI("vms/prod/other"))
	harness.RunTool(t, dir, "nbdcopy", s.URI("vms/prod/other"), back)
	harness.SameFile(t, sparse, back)

	if size := strings.TrimSpace(harness.RunTool(t, dir, "nbdinfo", "--size", uri)); size != "33554432" {
		t.Errorf("nbdinfo --size: %s", size)
	}
	checkInfo(t, harness.RunTool(t, dir, "nbdinfo", "--json", uri))
	list := harness.RunTool(t, dir, "nbdinfo", "--list", "nbd+unix:///?socket="+s.Socket)
	for _, image := range []string{"vms/prod/disk", "vms/prod/other"} {
		if !strings.Contains(list, `export="`+image+`"`) {
			t.Errorf("nbdinfo --list has no %s: %s", image, list)
		}
	}
	if m := harness.RunTool(t, dir, "nbdinfo", "--map", uri); !strings.Contains(m, "data") || !strings.Contains(m, "hole,zero") {
		t.Errorf("nbdinfo --map: %s", m)
	}
}

// checkInfo demands the abilities that nbd.md calls for.
func checkInfo(t *testing.T, out string) {
	t.Helper()
	var info struct {
		Exports []map[string]any `json:"exports"`
	}
	if err := json.Unmarshal([]byte(out), &info); err != nil || len(info.Exports) != 1 {
		t.Fatalf("%v in %s", err, out)
	}
	for key, want := range map[string]any{
		"is_read_only": false, "can_flush": true, "can_fua": true, "can_trim": true, "can_zero": true,
		"can_fast_zero": true, "can_multi_conn": true, "can_cache": true, "can_df": true, "export-size": float64(32 << 20),
	} {
		if got := info.Exports[0][key]; got != want {
			t.Errorf("nbdinfo: %s is %v, want %v", key, got, want)
		}
	}
}

// TestNBDClient asks for the list as the kernel's tool does.
func TestNBDClient(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "nbd-client")
	address := sitetest.FreeAddress(t)
	s := harness.StartSite(t, "east", "--nbd", address)
	s.CreateImage("vms/prod/disk", "8MiB")
	host, port, _ := strings.Cut(address, ":")
	out := harness.RunTool(t, t.TempDir(), "nbd-client", "-l", host, port)
	if !strings.Contains(out, "vms/prod/disk") {
		t.Errorf("nbd-client -l: %s", out)
	}
}

// TestNBDKit puts nbdkit's proxy and its checking filters between client and server.
func TestNBDKit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "nbdkit", "nbdcopy")
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/prod/disk", "16MiB")
	dir := t.TempDir()
	raw := filepath.Join(dir, "in.raw")
	someFile(t, raw, 16<<20)
	proxy := func(run, filter string, settings ...string) {
		t.Helper()
		args := []string{"-U", "-", "--exit-with-parent", "--run", run}
		if filter != "" {
			args = append(args, "--filter="+filter)
		}
		args = append(append(args, "nbd", "socket="+s.Socket, "export=vms/prod/disk"), settings...)
		harness.RunTool(t, dir, "nbdkit", args...)
	}
	proxy("nbdcopy --flush "+raw+` "$uri"`, "")
	proxy("nbdcopy --flush "+raw+` "$uri"`, "multi-conn", "multi-conn-mode=auto")
	// This filter fails any write that would change what is there.
	proxy("nbdcopy "+raw+` "$uri"`, "checkwrite")
	back := filepath.Join(dir, "back.raw")
	proxy(`nbdcopy "$uri" `+back, "blocksize", "maxdata=64k")
	harness.SameFile(t, raw, back)
}
