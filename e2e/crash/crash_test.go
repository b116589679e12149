//go:build medium || long

package crash_test

import (
	"context"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestCrashAfterFlush kills a site right after a flush was answered, on a connection
// other than the one that wrote: multi-conn is a promise.
func TestCrashAfterFlush(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/disk", "16MiB")
	l := harness.NewLoad(t, 16<<20, "vms/disk")
	for range 3 {
		w := l.Start(s)
		w.AwaitWrites(20)
		w.End()
		other := s.Dial("vms/disk")
		ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
		begun := l.Work.BeginFlush()
		if err := other.Flush(ctx); err != nil {
			t.Fatal(err)
		}
		l.Work.EndFlush(begun)
		cancel()
		s.Kill()
		s.Start()
		l.DemandComplete(s)
	}
}
