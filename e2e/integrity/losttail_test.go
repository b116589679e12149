//go:build medium || long

package integrity_test

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// stoppedAfterWrites returns a site that was stopped in order, and the load that its image has.
func stoppedAfterWrites(t *testing.T) (*harness.Site, *harness.Load) {
	t.Helper()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/prod/a", "16MiB")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	harness.WriteSome(t, l, s)
	s.Terminate()
	return s, l
}

// TestLostTail puts an older NATS store under a site, like a restored backup: the journal has lost writes that were
// acknowledged and flushed. The site starts, reports what is lost and where, and serves no image of the directory;
// another directory works. With the right store everything is there again after a repair, which is needed because that
// store lacks what was created meanwhile.
func TestLostTail(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s, l := stoppedAfterWrites(t)
	putBack := harness.StoreKept(t, s)
	s.Start()
	harness.WriteSome(t, l, s)
	s.Terminate()
	undo := putBack()
	s.Start()
	harness.AwaitLost(t, s, "vms/prod")
	harness.RefuseOpen(t, s, "vms/prod/a")
	start := time.Now()
	r := s.Run("image", "create", "vms/prod/new", "--size", "8MiB", "--timeout", "60s")
	if took := time.Since(start); r.Code == 0 || !harness.Contains(r.Stderr, "lost") || took > 30*time.Second {
		t.Errorf("an image was created behind the loss, or the refusal, after %s, does not name it: %s", took, r)
	}
	s.CreateImage("vms/new/b", "8MiB")
	harness.HangUp(s.Dial("vms/new/b"))
	s.Terminate()
	undo()
	if p := s.Launch(); p.ExitCode(t) == 0 || !strings.Contains(harness.TailOf(s.Log), "tidemark mend --data "+s.Data()) { // that store knows no vms/new
		t.Errorf("it starts although a directory is unknown, or does not say what helps: %s", harness.TailOf(s.Log))
	}
	s.Must("mend", "--data", s.Data(), "--yes")
	s.Start()
	l.DemandComplete(s)
}

// TestLostTailWithinACheckpoint puts back a store that lacks only what was written since the last
// checkpoint, under a site that was killed: it is noticed all the same. What is lost can be given
// up, and the directory goes on.
func TestLostTailWithinACheckpoint(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s, l := stoppedAfterWrites(t)
	putBack := harness.StoreKept(t, s)
	s.Start()
	harness.WriteSome(t, l, s)
	s.Kill()
	undo := putBack()
	s.Start()
	harness.AwaitLost(t, s, "vms/prod")
	harness.RefuseOpen(t, s, "vms/prod/a")
	s.Kill()
	undo()
	s.Start()
	l.DemandComplete(s)
	s.Kill()
	putBack()
	s.Start()
	harness.AwaitLost(t, s, "vms/prod")
	s.Must("journal", "reset", "vms/prod")
	harness.HangUp(s.Dial("vms/prod/a"))
}

// TestFollowerLostTail does the same to a follower.
func TestFollowerLostTail(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/prod/a", "16MiB")
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	harness.WriteSome(t, l, east)
	harness.AwaitLevel(t, east, west, "vms/prod")
	west.Terminate()
	putBack := harness.StoreKept(t, west)
	west.Start()
	harness.WriteSome(t, l, east)
	harness.AwaitLevel(t, east, west, "vms/prod")
	west.Terminate()
	undo := putBack()
	west.Start()
	harness.AwaitLost(t, west, "vms/prod")
	harness.RefuseOpen(t, west, "vms/prod/a")
	west.Terminate()
	undo()
	west.Start()
	harness.AwaitLevel(t, east, west, "vms/prod")
	l.DemandComplete(west)
}

// TestDamagedLastMessage spoils the last message of a journal, of which the images have all: a reset opens
// the directory again, and nothing is lost.
func TestDamagedLastMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s, l := stoppedAfterWrites(t)
	blocks, err := filepath.Glob(filepath.Join(s.Data(), "nats", "jetstream", "*", "streams", "JOURNAL_*", "msgs", "*.blk"))
	if err != nil || len(blocks) == 0 {
		t.Fatalf("the journal has no blocks: %v", err)
	}
	slices.SortFunc(blocks, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b)) })
	newest := blocks[len(blocks)-1]
	block, err := os.ReadFile(newest)
	if err != nil {
		t.Fatal(err)
	}
	block[len(block)-40] ^= 0xff
	if err := os.WriteFile(newest, block, 0o600); err != nil {
		t.Fatal(err)
	}
	s.Start()
	harness.Await(t, harness.WaitTimeout, "the status names what helps", func() error {
		r := s.Run("status")
		return harness.Unless(strings.Contains(r.Stdout, "journal reset"), "the status does not speak of it: %s", r)
	})
	s.Must("journal", "reset", "vms/prod")
	l.DemandComplete(s)
}
