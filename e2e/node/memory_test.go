//go:build medium || long

package node_test

import (
	"fmt"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestIdleMemory measures a site with a hundred idle directories.
func TestIdleMemory(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	if tier.RaceDetector {
		t.Skip("the race detector takes memory of its own")
	}
	const directories, limitKiB, idle = 100, 300 << 10, 10 * time.Second
	s := harness.StartSite(t, "east")
	s.Must("pool", "create", "vms")
	began := time.Now()
	for i := range directories {
		s.Must("image", "create", fmt.Sprintf("vms/d%03d/disk", i), "--size", "1GiB")
	}
	t.Logf("%d directories made in %s", directories, harness.Seconds(began))
	since := time.Now()
	harness.Await(t, harness.WaitTimeout, "it has been idle", func() error {
		return harness.Unless(time.Since(since) > idle, "%s", harness.Seconds(since))
	})
	now, most := harness.ResidentKiB(t, s.Process)
	t.Logf("%d idle directories: %d MiB resident, %d MiB at most", directories, now>>10, most>>10)
	if now > limitKiB {
		t.Errorf("%d MiB resident, more than %d", now>>10, limitKiB>>10)
	}
	began = time.Now()
	s.Must("status")
	t.Logf("status took %s", harness.Seconds(began))
}
