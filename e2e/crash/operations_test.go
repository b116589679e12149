//go:build medium || long

package crash_test

import (
	"strconv"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestKillDuringOperations kills a site in the middle of operations on images, snapshots, clones
// and metadata, and starts it again: each is done or not, and done if it was answered. Every name,
// size, piece of metadata and the content of every image and snapshot is compared with what the
// operations make of each other.
//
// TIDEMARK_E2E_LONG=30m lets it run for so long.
func TestKillDuringOperations(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s := harness.StartSite(t, "east")
	s.CreateImage(harness.OperationsDir+"/i0", strconv.Itoa(harness.OperationImage), "--object-size", "64KiB")
	o := &harness.Operator{T: t, Site: s, Now: harness.CatalogueOf(s, harness.OperationsDir), Count: map[string]int{}}
	began, limit, cycles := time.Now(), harness.OperationDuration, 0
	if long := harness.CourseTime(t); long > 0 {
		limit = long
	}
	for ; time.Since(began) < limit && (cycles < tier.Rounds(harness.OperationCycles) || limit > harness.OperationDuration); cycles++ {
		cycle(o)
	}
	t.Logf("%d kills in %s; operations by what they said: %v", cycles, harness.Seconds(began), o.Count)
	s.Terminate()
}

// cycle carries some operations out, kills the site under the last one, and compares.
func cycle(o *harness.Operator) {
	o.T.Helper()
	for range seeded.Rand(o.T).IntN(harness.OperationsAlive) {
		o.WriteSomewhere()
		settle(o, o.Random(), false)
	}
	settle(o, o.Random(), true)
}

// settle carries one operation out, and takes what the site holds then for what it must
// hold from now on, if that may be.
func settle(o *harness.Operator, op harness.Operation, kill bool) {
	o.T.Helper()
	said := o.Perform(op, kill)
	var may []harness.Catalogue
	after := op.Effect(o.Now)
	switch {
	case said == 0 && after == nil:
		o.T.Fatalf("%s: it was done, and should have been refused", op)
	case said == 0:
		may = []harness.Catalogue{after}
	case !kill || said > 1 && said <= harness.ExitRefused:
		may = []harness.Catalogue{o.Now}
	case after == nil:
		may = []harness.Catalogue{o.Now}
	default:
		may = []harness.Catalogue{o.Now, after}
	}
	got := harness.CatalogueOf(o.Site, harness.OperationsDir)
	for _, m := range may {
		if m.Difference(got) == "" {
			o.Now = got
			return
		}
	}
	o.T.Fatalf("%s, which ended with exit code %d (killed: %v), left neither what was nor what it makes (-must +is): %s",
		op, said, kill, may[len(may)-1].Difference(got))
}
