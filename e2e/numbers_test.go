package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// fioJob is what the measurements read off fio's report.
type fioJob struct {
	Read, Write struct {
		IOPS float64 `json:"iops"`
	}
}

// numbersRounds skips a measurement, which needs a quiet machine, unless TIDEMARK_NUMBERS
// says how many rounds it is to have.
func numbersRounds(t *testing.T) int {
	t.Helper()
	rounds, err := strconv.Atoi(os.Getenv("TIDEMARK_NUMBERS"))
	if err != nil || rounds < 1 {
		t.Skip("set TIDEMARK_NUMBERS to the number of rounds to measure")
	}
	return rounds
}

func middle(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	return s[len(s)/2]
}

// fioReport reads what fio printed of its one job.
func fioReport(t *testing.T, out string) fioJob {
	t.Helper()
	var report struct {
		Jobs []fioJob `json:"jobs"`
	}
	if err := json.Unmarshal([]byte(out[strings.IndexByte(out, '{'):]), &report); err != nil || len(report.Jobs) != 1 {
		t.Fatalf("fio: %v\n%s", err, out)
	}
	return report.Jobs[0]
}

// processorTime returns what a process has used of all processors, in user and kernel
// mode together.
func processorTime(t *testing.T, pid int) time.Duration {
	t.Helper()
	const tick = 10 * time.Millisecond // what /proc counts in on Linux
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Skipf("no /proc on this system: %v", err)
	}
	_, rest, _ := strings.Cut(string(text), ") ") // the name may hold blanks
	fields := strings.Fields(rest)
	const user, system = 11, 12 // counted from the state, the field after the name
	var ticks [2]int64
	for i, field := range []int{user, system} {
		if ticks[i], err = strconv.ParseInt(fields[field], 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	return time.Duration(ticks[0]+ticks[1]) * tick
}

// recoveryTail is how much of the journal comes after the last checkpoint, at least, when TestRecoveryNumbers kills a
// site. recoveryWithin is how long replaying that may take.
const (
	recoveryTail   = 1 << 30
	recoveryWithin = 5 * time.Second
)

// TestRecoveryNumbers measures how long a site that was killed under full load takes until
// it is ready again with a journal tail of 1 GiB: its bounds of checkpoints are raised, so
// that there is as much. Runs only with TIDEMARK_NUMBERS.
func TestRecoveryNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	need(t, "fio")
	s := startSite(t, "east", "--journal-checkpoint-bytes", "64GiB", "--journal-checkpoint-age", "10m")
	s.createImage("vms/disk", "4GiB")
	await(t, waitTimeout, "the checkpoint that follows an operation is taken", func() error {
		tail := s.uncommitted("vms")
		return unless(tail == 0, "%d bytes come after it", tail)
	})
	var took []time.Duration
	for range rounds {
		runTool(t, t.TempDir(), "fio", strings.Fields("--name=recovery --ioengine=nbd --rw=randwrite --bs=4k --iodepth=32 "+
			"--size=4G --norandommap --randrepeat=0 --io_size=1056M --uri="+s.uri("vms/disk"))...)
		tail := s.uncommitted("vms")
		if tail < recoveryTail {
			t.Fatalf("only %d bytes of the journal come after the checkpoint", tail)
		}
		s.kill()
		begun := time.Now()
		s.start()
		s.dial("vms/disk")
		took = append(took, time.Since(begun))
		t.Logf("ready for clients after %v, with a tail of %d MB: %.0f MB/s",
			took[len(took)-1].Round(10*time.Millisecond), tail/1e6, float64(tail)/1e6/took[len(took)-1].Seconds())
		s.terminate() // with a checkpoint: the next tail begins here
		s.start()
	}
	slices.Sort(took)
	if middle := took[len(took)/2]; middle > recoveryWithin {
		t.Errorf("recovery of %d MiB took %v in the median", recoveryTail>>20, middle)
	}
}

// uncommitted returns how many bytes of a directory's journal come after the last checkpoint of the site's own copy.
func (s *site) uncommitted(dir string) (bytes uint64) {
	s.t.Helper()
	state := query[struct {
		Clients []struct {
			Bytes uint64 `json:"bytes_behind"`
		} `json:"clients"`
	}](s, "journal", "status", dir)
	for _, c := range state.Clients {
		bytes = max(bytes, c.Bytes)
	}
	return bytes
}
