//go:build medium || long

package crash_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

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
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	s := harness.StartSite(t, "east", "--journal-checkpoint-bytes", "64GiB", "--journal-checkpoint-age", "10m")
	s.CreateImage("vms/disk", "4GiB")
	harness.Await(t, harness.WaitTimeout, "the checkpoint that follows an operation is taken", func() error {
		tail := uncommitted(s, "vms")
		return harness.Unless(tail == 0, "%d bytes come after it", tail)
	})
	var took []time.Duration
	for range rounds {
		harness.RunTool(t, t.TempDir(), "fio", strings.Fields("--name=recovery --ioengine=nbd --rw=randwrite --bs=4k --iodepth=32 "+
			"--size=4G --norandommap --randrepeat=0 --io_size=1056M --uri="+s.URI("vms/disk"))...)
		tail := uncommitted(s, "vms")
		if tail < recoveryTail {
			t.Fatalf("only %d bytes of the journal come after the checkpoint", tail)
		}
		s.Kill()
		begun := time.Now()
		s.Start()
		s.Dial("vms/disk")
		took = append(took, time.Since(begun))
		t.Logf("ready for clients after %v, with a tail of %d MB: %.0f MB/s",
			took[len(took)-1].Round(10*time.Millisecond), tail/1e6, float64(tail)/1e6/took[len(took)-1].Seconds())
		s.Terminate() // with a checkpoint: the next tail begins here
		s.Start()
	}
	slices.Sort(took)
	if middle := took[len(took)/2]; middle > recoveryWithin {
		t.Errorf("recovery of %d MiB took %v in the median", recoveryTail>>20, middle)
	}
}

// uncommitted returns how many bytes of a directory's journal come after the last checkpoint of the site's own copy.
func uncommitted(s *harness.Site, dir string) (bytes uint64) {
	s.T.Helper()
	state := harness.Query[struct {
		Clients []struct {
			Bytes uint64 `json:"bytes_behind"`
		} `json:"clients"`
	}](s, "journal", "status", dir)
	for _, c := range state.Clients {
		bytes = max(bytes, c.Bytes)
	}
	return bytes
}
