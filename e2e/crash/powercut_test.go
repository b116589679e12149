//go:build medium || long

package crash_test

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
	"tidemark/internal/stream/frontlog"
)

const (
	cutCycles     = 60
	cutDuration   = 30 * time.Second
	cutsPerSite   = 20 // the log grows, and is copied at each cut
	cutsPerLook   = 5  // at the follower
	cutImageBytes = "8388608"
)

// TestPowerCut cuts the power of a site under writes, again and again: of its log only what was
// synced is left for certain, and of what was not, any part, torn between sectors; of its copies
// what internal/base/vfs says. The site must start on what is left, hold everything that was flushed or
// written with FUA, and hold a prefix of what was written, at one position over all images; large
// writes are whole; snapshots are as they were. Its follower at the other site, which the cut does
// not touch, must come to hold the same.
//
// The site runs in the test's process on disks that know what was synced
// (harness/disk.go). TIDEMARK_E2E_LONG=30m with -tags long lets it run for so long.
func TestPowerCut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	cutPowerOften(t, cutCourse{cuts: tier.Rounds(cutCycles), load: sectors()})
}

// cutCourse says how often the power is cut, and under what.
type cutCourse struct {
	cuts  int
	load  workload.Config
	front frontlog.Mode // empty: no front log
}

func cutPowerOften(t *testing.T, course cutCourse) {
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	began, limit := time.Now(), cutDuration
	if long := harness.CourseTime(t); long > 0 {
		limit = long
	}
	total := &cutReport{}
	for n := 0; total.cuts < course.cuts && time.Since(began) < limit || limit > cutDuration && time.Since(began) < limit; n++ {
		// A test of its own gives the site's folders and memory back when it is over.
		if !t.Run(fmt.Sprintf("site %d", n), func(t *testing.T) { cutOneSite(t, n, course, random, total, began.Add(limit)) }) {
			return
		}
		t.Logf("%d cuts in %s (%.1f a second): %d of %d acknowledged writes were lost, none of them flushed; the front log had more than the journal %d times",
			total.cuts, harness.Seconds(began), float64(total.cuts)/time.Since(began).Seconds(), total.lost, total.acknowledged, total.rescues)
	}
	if total.lost == 0 && total.cuts > cutsPerSite {
		t.Error("no cut lost anything: they were none")
	}
}

type cutReport struct{ cuts, acknowledged, lost, rescues int }

// cutOneSite founds a site, and cuts its power again and again.
func cutOneSite(t *testing.T, n int, course cutCourse, random *rand.Rand, total *cutReport, deadline time.Time) {
	t.Helper()
	east, west := harness.NewInside(t, fmt.Sprintf("east%d", n)), harness.NewSite(t, fmt.Sprintf("west%d", n))
	east.Front = course.front
	east.Start()
	west.Start()
	harness.Peers(t, "vms", east.Site, west)
	images := []string{"vms/cut/a", "vms/cut/b"}
	for _, image := range images {
		east.CreateImage(image, cutImageBytes, "--object-size", "1MiB")
	}
	west.Must("mirror", "add", "vms/cut")
	l := harness.NewLoadOf(t, course.load, images...)
	if course.front == frontlog.Answers {
		shallow(l)
	}
	snaps := &keptSnapshots{site: east.Site, dir: "vms/cut", images: images, digests: map[string][][sha256.Size]byte{}}
	for cut, last := 0, false; !last; cut++ {
		last = cut+1 == min(cutsPerSite, course.cuts) || time.Now().After(deadline)
		promoted := last && course.front != "" && cut > 0
		if promoted { // the verifier has only this round's writes, so the follower must have the earlier ones
			harness.AwaitLevel(t, east.Site, west, "vms/cut")
		}
		snaps.change(random)
		w := l.Start(east.Site)
		if course.front != "" {
			awaitFront(east.Site, "vms/cut")
		}
		w.AwaitWrites(random.Int64N(100))
		v := l.Work.Verify()
		east.CutPower(random, func() { v = l.Work.Verify() })
		w.Abandon()
		if promoted {
			west.Must("mirror", "promote", "vms/cut", "--force")
			if err := l.CheckImages(west).Prefix(); err != nil {
				t.Fatalf("promoted by force: %v", err)
			}
		}
		east.Start()
		l.Show(east.Site, v)
		result := v.Result()
		if err := result.Durable(); err != nil {
			t.Fatalf("after %d power cuts: %v", total.cuts+1, err)
		}
		l.Work.Continue(v)
		if cut%2 == 1 {
			snaps.check(random)
		}
		total.cuts++
		total.lost += result.Missing
		total.acknowledged += result.Acknowledged
		if cut%cutsPerLook == 0 && !promoted {
			harness.AwaitLevel(t, east.Site, west, "vms/cut")
			harness.SameContent(t, east.Site, west, images...)
		}
	}
	total.rescues += rescues(east.Site)
	east.Stop()
	west.Kill()
}

// keptSnapshots are snapshots of a whole directory that were answered, so that no power cut
// may take or change them. Those that are removed give their layers to be merged.
type keptSnapshots struct {
	site    *harness.Site
	dir     string
	images  []string
	digests map[string][][sha256.Size]byte // by name: of each image
	next    int
}

// change makes a snapshot, or removes one.
func (k *keptSnapshots) change(random *rand.Rand) {
	k.site.T.Helper()
	if len(k.digests) < harness.SnapshotsKept {
		k.next++
		name := fmt.Sprintf("s%d", k.next)
		k.site.Must("snap", "create", k.dir+"@"+name)
		k.digests[name] = k.digestsOf(name)
		return
	}
	name := k.pick(random)
	k.site.MustUnused("snap", "remove", k.dir+"@"+name)
	delete(k.digests, name)
}

// check compares one of the snapshots, and what there is of them.
func (k *keptSnapshots) check(random *rand.Rand) {
	k.site.T.Helper()
	name := k.pick(random)
	if got := k.digestsOf(name); !slices.Equal(got, k.digests[name]) {
		k.site.T.Fatalf("snapshot %s does not hold what it held before the power was cut", name)
	}
	list := harness.Query[[]struct {
		Snapshot string `json:"snapshot"`
	}](k.site, "snap", "list", k.images[0])
	if len(list) != len(k.digests) {
		k.site.T.Fatalf("there are snapshots %v, want %d", list, len(k.digests))
	}
}

func (k *keptSnapshots) pick(random *rand.Rand) string {
	names := slices.Sorted(maps.Keys(k.digests))
	return names[random.IntN(len(names))]
}

func (k *keptSnapshots) digestsOf(name string) [][sha256.Size]byte {
	k.site.T.Helper()
	var all [][sha256.Size]byte
	for _, image := range k.images {
		all = append(all, k.site.Digest(image+"@"+name))
	}
	return all
}
