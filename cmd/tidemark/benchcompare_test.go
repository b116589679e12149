package main

import (
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/internal/base/fault"
)

func TestCompareRefusesWrongUsage(t *testing.T) {
	for flag, want := range map[string]string{
		"--rounds=0":                   "--rounds is 1 to",
		"--duration=1ms":               "--duration is at least",
		"--size=1MiB":                  "--size is at least",
		"--rows=write":                 "they are randwrite-1, ",
		"--with=--durable":             "unknown flag",
		"--with=relaxed":               "no flag of serve",
		"--with=--data elsewhere":      "--data cannot be changed",
		"--with=--nats-url nats://a:1": "--nats-url cannot be changed",
	} {
		if code, _, messages := tidemark(t, "", "bench", "compare", "--dir", filepath.Join(t.TempDir(), "none"), flag); code != 2 || !strings.Contains(messages, want) {
			t.Errorf("%s: exit code %d: %s", flag, code, messages)
		}
	}
}

func TestCompareNeedsRoom(t *testing.T) {
	const enough = 4<<30 + 2*compareJournalBytes
	for _, c := range []struct {
		usable, size uint64
		want         fault.Code
	}{{enough, 1 << 30, ""}, {enough - 1, 1 << 30, fault.NoSpace}, {0, 1 << 30, fault.NoSpace}, {enough, math.MaxUint64/4 + 1, fault.NoSpace}} {
		if err := checkSpace("dir", c.usable, c.size, 2, 2); fault.CodeOf(err) != c.want {
			t.Errorf("%v: %v", c, err)
		}
	}
	dir := t.TempDir()
	_, err := newTestbed(dir, 1<<60, 1, 2)
	if left, _ := os.ReadDir(dir); fault.CodeOf(err) != fault.NoSpace || len(left) > 0 {
		t.Errorf("%v, and %v is left", err, left)
	}
}

func TestCompareTable(t *testing.T) {
	result := Comparison{
		Platform: "linux/amd64", CPUs: 2, Dir: "/d", Size: 1 << 30, Rounds: 5, Seconds: 3, Fio: "fio-3",
		Servers: []Column{{"tidemark", "v1", []string{"--a", "b"}}, {"nbdkit", "v2", nil}},
		Missing: []compare.Missing{{Name: "qemu-nbd", Reason: "it is not installed", Install: "qemu"}},
		Rows: []compare.Row{{Name: "job", What: "a load", Unit: compare.Requests, Fio: []string{"--bs=4k"}, Servers: []compare.Figures{
			{Rate: 950, Processor: 20, SettledProcessor: 30, Ratios: []compare.Ratio{{To: "nbdkit", Median: 0.5, Min: 0.25, Max: 1}}},
			{Rate: 1900, Processor: 5, SettledProcessor: 6},
		}}},
	}
	var out strings.Builder
	if err := (&Console{Out: &out}).Show(result, result.Table); err != nil {
		t.Fatal(err)
	}
	want := `RATE  TIDEMARK  NBDKIT
job   950/s     1.9 k/s

RATIO TO NBDKIT  TIDEMARK
job              0.50 (0.25-1.00)

CPU PER REQUEST  TIDEMARK    NBDKIT
job              20 (30) us  5 (6) us

In brackets: the range of the rounds' ratios, and the processor time with settling.
Rounds: 5, each run 3s. Images: 1GiB, in /d. Machine: linux/amd64, 2 CPUs. Driven by fio-3.
tidemark: v1, with --a b
nbdkit: v2
qemu-nbd is left out because it is not installed: install qemu

job: a load
  fio --bs=4k --uri=URI
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
}
