package e2e_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

// TestRealPowerCut shuts the ext4 under a site down without a word to it, while its front log answers. What was flushed
// is there. TIDEMARK_E2E_LONG=30m lets it run for so long.
func TestRealPowerCut(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	need(t, "mkfs.ext4")
	if os.Geteuid() != 0 {
		sitetest.Missing(t, "only root mounts disks")
	}
	m := &machine{site: newSite(t, "east", "--node", "east-1"), t: t}
	m.format()
	m.start()
	m.createImage("vms/cut/a", fmt.Sprint(killImageBytes))
	m.createImage("vms/cut/b", fmt.Sprint(killImageBytes))
	l := shallow(newLoadOf(t, commits(), "vms/cut/a", "vms/cut/b"))
	cuts, lost := 0, 0
	// Only a cut that comes before the journal's next sync tests the front log, and on a busy machine few do.
	for began := time.Now(); cuts < 6 || m.rescues() == 0 && cuts < 40 || time.Since(began) < courseTime(t); cuts++ {
		w := l.start(m.site)
		m.awaitFront("vms/cut")
		w.awaitWrites(seeded.Rand(t).Int64N(300))
		m.flags = []string{"--node", "east-1", "--front-log", []string{"answers", "flushes"}[cuts%2]}
		cutPower(m)
		w.abandon()
		m.start()
		v := l.look(m.site)
		result := v.Result()
		if err := result.Durable(); err != nil {
			t.Fatalf("after %d power cuts: %v", cuts+1, err)
		}
		l.work.Continue(v)
		lost += result.Missing
	}
	m.terminate()
	t.Logf("%d cuts lost %d writes, none of them flushed; after %d the front log had what the journal lacked", cuts, lost, m.rescues())
	if m.rescues() == 0 {
		t.Error("no cut took from the journal what the front log had: they were none")
	}
}
