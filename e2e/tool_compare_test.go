package e2e_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// The folder's name is nothing that a URI or the address of a socket could hold.
func TestBenchCompare(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "fio", "qemu-nbd", "nbdkit")
	dir := filepath.Join(t.TempDir(), "größe, a=b: 5% & "+strings.Repeat("long", 30))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	r := runCommand(t, nil, "bench", "compare", "--dir", dir, "--size", "16MiB", "--rounds", "1", "--duration", "100ms",
		"--rows", "randwrite-1-flush", "--with", "--durability relaxed", "--no-progress", "-o", "json")
	var got struct {
		Rows []struct {
			Servers []struct {
				Server string
				Rate   float64
				Ratios []struct{ To string }
			}
		}
	}
	if err := json.Unmarshal([]byte(r.stdout), &got); err != nil || r.code != 0 || r.stderr != "" || len(got.Rows) != 1 {
		t.Fatalf("%v: %v", err, r)
	}
	columns := ""
	for _, s := range got.Rows[0].Servers {
		columns += " " + s.Server
		for _, ratio := range s.Ratios {
			columns += "/" + ratio.To
		}
		if s.Rate <= 0 {
			t.Errorf("%s has no rate", s.Server)
		}
	}
	if want := " tidemark/qemu-nbd/nbdkit tidemark-2/qemu-nbd/nbdkit/tidemark qemu-nbd nbdkit"; columns != want {
		t.Errorf("the columns are%s, want%s", columns, want)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v is left: %v", left, err)
	}
}
