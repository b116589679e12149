//go:build medium || long

package crash_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestRealPowerCut shuts the ext4 under a site down without a word to it, while its front log answers. What was flushed
// is there. TIDEMARK_E2E_LONG=30m lets it run for so long.
func TestRealPowerCut(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	harness.Need(t, "mkfs.ext4")
	if os.Geteuid() != 0 {
		tier.Missing(t, "only root mounts disks")
	}
	m := &harness.Machine{Site: harness.NewSite(t, "east", "--node", "east-1"), T: t}
	m.Format()
	m.Start()
	m.CreateImage("vms/cut/a", fmt.Sprint(killImageBytes))
	m.CreateImage("vms/cut/b", fmt.Sprint(killImageBytes))
	l := shallow(harness.NewLoadOf(t, commits(), "vms/cut/a", "vms/cut/b"))
	cuts, lost := 0, 0
	// Only a cut that comes before the journal's next sync tests the front log, and on a busy machine few do.
	for began := time.Now(); cuts < 6 || rescues(m.Site) == 0 && cuts < 40 || time.Since(began) < harness.CourseTime(t); cuts++ {
		w := l.Start(m.Site)
		awaitFront(m.Site, "vms/cut")
		w.AwaitWrites(seeded.Rand(t).Int64N(300))
		m.Flags = []string{"--node", "east-1", "--front-log", []string{"answers", "flushes"}[cuts%2]}
		harness.CutPower(m)
		w.Abandon()
		m.Start()
		v := l.Look(m.Site)
		result := v.Result()
		if err := result.Durable(); err != nil {
			t.Fatalf("after %d power cuts: %v", cuts+1, err)
		}
		l.Work.Continue(v)
		lost += result.Missing
	}
	m.Terminate()
	t.Logf("%d cuts lost %d writes, none of them flushed; after %d the front log had what the journal lacked", cuts, lost, rescues(m.Site))
	if rescues(m.Site) == 0 {
		t.Error("no cut took from the journal what the front log had: they were none")
	}
}
