package e2e_test

import (
	"cmp"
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
	got := compareColumns(t, dir, "--rows", "randwrite-1-flush", "--with", "--durability relaxed")
	if want := "tidemark/qemu-nbd/nbdkit tidemark-2/qemu-nbd/nbdkit/tidemark qemu-nbd nbdkit"; got != want {
		t.Errorf("the columns are %s, want %s", got, want)
	}
}

func TestBenchCompareInEveryState(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "fio", "qemu-nbd", "nbdkit")
	for _, c := range []struct{ row, flag, want string }{
		{"directories", "", "tidemark/qemu-nbd/nbdkit qemu-nbd nbdkit"},
		{"journal-limit", "--build=" + tidemark, "tidemark/tidemark-baseline tidemark-2/tidemark/tidemark-2-baseline tidemark-baseline tidemark-2-baseline"},
		{"snapshots-write", "--rounds=2", "tidemark/tidemark-baseline tidemark-baseline"},
		{"replica", "", "tidemark+lag"},
		{"masters-gateway", "--with=--durability=relaxed", "tidemark/tidemark-baseline tidemark-baseline -tidemark-2"},
	} {
		t.Run(c.row, func(t *testing.T) {
			if got := compareColumns(t, t.TempDir(), "--rows="+c.row, cmp.Or(c.flag, "--rounds=1")); got != c.want {
				t.Errorf("the columns are %s, want %s", got, c.want)
			}
		})
	}
}

func TestBenchCompareWithFlagsThatOnlyAClusterTakes(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "fio")
	r := runCommand(t, nil, "bench", "compare", "--dir", t.TempDir(), "--size", "16MiB", "--rows", "masters-direct", "--with", "--durability quorum")
	if r.code != 2 || !contains(r.stderr, "its baseline") {
		t.Error(r)
	}
}

// compareColumns runs a short comparison of one row. It names each server with the ones that it is compared with, and
// then those that were left out.
func compareColumns(t *testing.T, dir string, flags ...string) string {
	t.Helper()
	args := []string{"bench", "compare", "--dir", dir, "--size", "16MiB", "--rounds", "1", "--duration", "100ms", "--no-progress", "-o", "json"}
	r := runCommand(t, nil, append(args, flags...)...)
	type figures struct {
		Server string
		Rate   float64
		Ratios []struct{ To string }
		P999   struct{ Median float64 }  `json:"p999_milliseconds"`
		Lag    *struct{ Median float64 } `json:"lag_p99_milliseconds"`
	}
	var got struct {
		Rows    []struct{ Servers, Baselines []figures }
		Missing []struct{ Name string }
	}
	if err := json.Unmarshal([]byte(r.stdout), &got); err != nil || r.code != 0 || r.stderr != "" || len(got.Rows) != 1 {
		t.Fatalf("%v: %v", err, r)
	}
	var columns []string
	for _, s := range append(got.Rows[0].Servers, got.Rows[0].Baselines...) {
		column := s.Server
		for _, ratio := range s.Ratios {
			column += "/" + ratio.To
		}
		if s.Lag != nil {
			column += "+lag"
		}
		if columns = append(columns, column); s.Rate <= 0 || s.P999.Median <= 0 {
			t.Errorf("%s has no rate or no latency: %+v", s.Server, s)
		}
	}
	for _, m := range got.Missing {
		columns = append(columns, "-"+m.Name)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v is left: %v", left, err)
	}
	return strings.Join(columns, " ")
}
