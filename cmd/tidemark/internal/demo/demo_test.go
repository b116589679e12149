package demo

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
)

// TestASiteSurvivesItsDeath starts a site as the demo does, kills it, and restarts it. Its stale socket and locks must
// not prevent that.
func TestASiteSurvivesItsDeath(t *testing.T) {
	tier.Medium(t)
	dir, err := os.MkdirTemp("", "tm") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	s := &site{name: "east", dir: filepath.Join(dir, "east"), executable: executable}
	if err := s.start(t.Context()); err != nil {
		t.Fatal(err)
	}
	address := s.nats
	s.kill()
	if _, err := os.Stat(s.socket()); err != nil {
		t.Errorf("a killed process should leave its socket: %v", err)
	}
	if err := s.start(t.Context()); err != nil {
		t.Fatalf("after its death: %v", err)
	}
	if s.nats != address {
		t.Errorf("it listened on %s, and now on %s", address, s.nats)
	}
	if err := s.child.process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	<-s.child.ended
	if s.child.err != nil {
		t.Errorf("SIGTERM ended it with %v: %s", s.child.err, s.child.logTail())
	}
	if err := s.stop(); err != nil {
		t.Errorf("ending what has ended: %v", err)
	}
}

func TestAChildThatDoesNotStartSaysWhy(t *testing.T) {
	tier.Medium(t)
	c, err := startChild(executable, []string{"serve"}, filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.awaitReady(t.Context()); err == nil || !strings.Contains(err.Error(), "say where to keep the data") {
		t.Errorf("it said %v", err)
	}
}

func TestADemoWithAWrongImageFails(t *testing.T) {
	load := workload.New(workload.Config{Seed: 1, Images: 1, ImageBytes: 2 * workload.BlockSize, BlocksMax: 1})
	w, _ := load.Begin(0)
	load.Acknowledge(w, 0)
	verifier := load.Verify()
	verifier.Observe(0, 0, make([]byte, 2*workload.BlockSize))
	v := verifier.Result()
	r := mirrorResult{West: newDataCheck(v, v.Prefix()), East: newDataCheck(v, v.Complete())}
	if !r.West.OK || r.West.MissingEntries != 1 || r.East.OK {
		t.Errorf("an empty image after one acknowledged write: %+v", r)
	}
	if err := r.failure(); err == nil || err.Error() != "east: 1 acknowledged writes (4096 bytes) are missing" {
		t.Errorf("the failure is %v", err)
	}
	var out bytes.Buffer
	c := &term.Console{Out: &out}
	if err := c.Show(r, r.table); err != nil || !strings.Contains(out.String(), "east holds:                  WRONG: 1 acknowledged") {
		t.Errorf("%v: %s", err, out.String())
	}
}

func TestCompareNeedsRoom(t *testing.T) {
	const enough = 4<<30 + 2*compareJournalBytes
	for _, c := range []struct {
		usable, size uint64
		want         fault.Code
	}{{enough, 1 << 30, ""}, {enough - 1, 1 << 30, fault.NoSpace}, {0, 1 << 30, fault.NoSpace}, {enough, math.MaxUint64/4 + 1, fault.NoSpace}} {
		if err := checkSpace("dir", c.usable, c.size, 4, 2); fault.CodeOf(err) != c.want {
			t.Errorf("%v: %v", c, err)
		}
	}
	dir := t.TempDir()
	_, err := newTestbed(dir, compare.Plan{Size: 1 << 60, Loads: compare.Loads()}, []Column{{}}, nil, nil)
	if left, _ := os.ReadDir(dir); fault.CodeOf(err) != fault.NoSpace || len(left) > 0 {
		t.Errorf("%v, and %v is left", err, left)
	}
}

func TestCompareTable(t *testing.T) {
	spread := compare.Spread{Median: 0.5, Min: 0.25, Max: 1}
	result := Comparison{
		Platform: "linux/amd64", CPUs: 2, Dir: "/d", Size: 1 << 30, Rounds: 5, Seconds: 3, Fio: "fio-3",
		Servers: []Column{{"tidemark", "v1", []string{"--a", "b"}, "/old"}, {"nbdkit", "v2", nil, ""}},
		Missing: []compare.Missing{{Name: "qemu-nbd", Reason: "it is not installed", Install: "qemu"}},
		Rows: []compare.Row{
			{Name: "job", What: "a load", Unit: compare.Requests, Fio: []string{"--bs=4k"}, Images: 2, Servers: []compare.Figures{
				{Server: "tidemark", Rate: 950, Processor: 20, SettledProcessor: 30, Disk: 2, Ratios: []compare.Ratio{{To: "nbdkit", Spread: spread}}},
				{Server: "nbdkit", Rate: 1900, Processor: 5, SettledProcessor: 6, P99: spread, P999: compare.Spread{Median: 120.4}, Longest: compare.Spread{Median: 200, Max: 400}},
			}},
			{
				Name: "state", What: "another", Unit: compare.Megabytes, Fio: []string{"--bs=1M"},
				Servers: []compare.Figures{{
					Server: "tidemark", Rate: 10, Ratios: []compare.Ratio{{To: "tidemark-baseline", Spread: spread}},
					Lag: compare.Spread{Median: 20}, LagP99: compare.Spread{Median: 90, Min: 80, Max: 150},
				}},
				Baselines: []compare.Figures{{Server: "tidemark-baseline", Rate: 20}},
			},
		},
	}
	var out strings.Builder
	if err := (&term.Console{Out: &out}).Show(result, result.Table); err != nil {
		t.Fatal(err)
	}
	want := `RATE        TIDEMARK  NBDKIT
job         950/s     1.9 k/s
state       10 MB/s   -
(baseline)  20 MB/s   -

P99, P99.9, LONGEST  NBDKIT
job                  0.50, 120, 400 ms

RATIO TO NBDKIT  TIDEMARK
job              0.50 (0.25-1.00)

RATIO TO BASELINE  TIDEMARK
state              0.50 (0.25-1.00)

LAG: MEDIAN, P99  TIDEMARK
state             20, 90 (80-150) ms

CPU PER REQUEST  TIDEMARK        NBDKIT
job              20.0 (30.0) us  5.0 (6.0) us

DISK BYTES PER BYTE  TIDEMARK
job                  2.0

In brackets: the range of the rounds, and the processor time with settling. The longest request is that of all rounds.
A baseline is the same Tidemark as a single node with one flat image.
Rounds: 5, each run 3s. Images: 1GiB, in /d. Machine: linux/amd64, 2 CPUs. Driven by fio-3.
tidemark: v1, from /old, with --a b
nbdkit: v2
qemu-nbd is left out because it is not installed: install qemu

job: a load
  fio --bs=4k, and 2 times --name=N --uri=URI
state: another
  fio --bs=1M --uri=URI
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
}
