//go:build medium || long

package mirror_test

import (
	"fmt"
	"strconv"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestOperationsFollow carries operations out at the primary, many of which are refused, while a
// replica follows that is killed now and then: every name, size, piece of metadata, clone,
// snapshot and content is the same there.
func TestOperationsFollow(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	operations := 80
	if !tier.AllRounds() { // each is a process, and each look at the sites is many
		operations = 32
	}
	east, west := harness.Pair(t)
	east.CreateImage(harness.OperationsDir+"/i0", strconv.Itoa(harness.OperationImage), "--object-size", "64KiB")
	west.Must("mirror", "add", harness.OperationsDir)
	o := &harness.Operator{T: t, Site: east, Now: harness.CatalogueOf(east, harness.OperationsDir), Count: map[string]int{}}
	for n := range operations {
		o.WriteSomewhere()
		op := o.Random()
		if o.Perform(op, false) == 0 {
			o.Now = op.Effect(o.Now)
		}
		if n%16 == 15 {
			west.Kill()
			west.Start()
		}
		if n%10 == 9 {
			o.Now = harness.CatalogueOf(east, harness.OperationsDir)
			harness.AwaitLevel(t, east, west, harness.OperationsDir)
			if diff := o.Now.Difference(harness.CatalogueOf(west, harness.OperationsDir)); diff != "" {
				t.Fatalf("west differs after %s (-east +west): %s", op, diff)
			}
		}
	}
	t.Logf("operations by what they said: %v", o.Count)
}

// TestSnapshotsAndFeaturesFollow renames a snapshot twenty times in a row, turns a feature on and
// off, and moves an image to another name and back, with the replica started again in between. A
// clone at the replica is refused.
func TestSnapshotsAndFeaturesFollow(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	const image = "vms/prod/a"
	east.CreateImage(image, "8MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	l := harness.NewLoad(t, 8<<20, image)
	w := l.Start(east)
	w.AwaitWrites(50)
	w.End()
	east.Must("snap", "create", image+"@s0")
	sum := east.Digest(image + "@s0")
	same := func() {
		t.Helper()
		harness.AwaitLevel(t, east, west, "vms/prod")
		if diff := harness.CatalogueOf(east, "vms/prod").Difference(harness.CatalogueOf(west, "vms/prod")); diff != "" {
			t.Fatalf("(-east +west): %s", diff)
		}
	}
	for n := range 20 {
		east.Must("snap", "rename", fmt.Sprintf("%s@s%d", image, n), fmt.Sprintf("s%d", n+1))
		if seeded.Rand(t).IntN(8) == 0 {
			west.Kill()
			west.Start()
		}
	}
	same()
	if west.Digest(image+"@s20") != sum {
		t.Error("the snapshot differs at west after it was renamed twenty times")
	}
	west.Refused(5, "not_primary", "snap", "protect", image+"@s20")
	east.Must("snap", "protect", image+"@s20")
	east.Must("clone", image+"@s20", "trial")
	same()
	west.Refused(5, "not_primary", "clone", image+"@s20", "mine")
	east.Must("image", "feature", "enable", image, "read-only")
	same()
	if at, from := features(west, image), features(east, image); at != from {
		t.Errorf("the image has %s at west, %s at east", at, from)
	}
	east.Must("image", "feature", "disable", image, "read-only")
	east.Must("image", "rename", image, "vms/prod/b")
	same()
	west.Terminate()
	west.Start()
	east.Must("image", "rename", "vms/prod/b", image)
	same()
	l.DemandComplete(west)
}

// features prints the features of an image.
func features(s *harness.Site, image string) string {
	s.T.Helper()
	return fmt.Sprint(harness.Query[struct {
		Features []string `json:"features"`
	}](s, "image", "info", image).Features)
}
