//go:build medium || long

package mirror_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestFirstSync mirrors a directory that has data: its holes stay holes, its content is equal at
// one position, and the copy is read-only. It fails when the first sync leaves an object out, and
// when the follower passes over a message.
func TestFirstSync(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	}
	east.CreateImage("vms/prod/empty", "1TiB")
	l := harness.NewLoad(t, 8<<20, images...) // the second half of each image stays empty
	w := l.Start(east)
	w.AwaitWrites(100)
	west.Must("mirror", "add", "vms/prod")
	w.AwaitWrites(300)
	w.End()
	harness.AwaitLevel(t, east, west, "vms/prod")
	harness.SameContent(t, east, west, images...)
	for _, image := range images {
		if at, from := west.Allocated(image), east.Allocated(image); at > from || at == 0 {
			t.Errorf("%s takes %d bytes at west, %d at east: the holes were filled", image, at, from)
		}
	}
	if used := west.Allocated("vms/prod/empty"); used != 0 {
		t.Errorf("an empty image of 1 TiB takes %d bytes at west", used)
	}
	harness.RefuseWrites(t, west, images[0])
	for _, args := range [][]string{
		{"image", "create", "vms/prod/new", "--size", "8MiB"},
		{"image", "remove", images[0]},
		{"image", "resize", images[0], "--size", "32MiB"},
	} {
		west.Refused(5, "not_primary", args...)
	}
}

// TestFollow changes everything that can be changed while a replica follows.
func TestFollow(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/prod/a", "8MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	exact := harness.NewExact(t, "vms/prod/a", 8<<20)
	doing := exact.Start(east)
	east.Must("image", "create", "vms/prod/later", "--size", "8MiB")
	east.Must("image", "create", "vms/prod/gone", "--size", "8MiB")
	east.Must("image", "resize", "vms/prod/later", "--size", "20MiB")
	l := harness.NewLoad(t, 8<<20, "vms/prod/later")
	w := l.Start(east)
	w.AwaitWrites(200)
	w.End()
	east.Must("image", "resize", "vms/prod/later", "--size", "8MiB", "--allow-shrink")
	east.Must("image", "remove", "vms/prod/gone")
	east.Terminate() // which ends the writers of the exact load
	doing.Wait()
	east.Start()
	harness.AwaitLevel(t, east, west, "vms/prod")
	exact.Check(west)
	l.DemandComplete(west)
	harness.SameContent(t, east, west, "vms/prod/a", "vms/prod/later")
	west.Refused(3, "not_found", "image", "info", "vms/prod/gone")
}

// TestKillDuringFirstSync kills both ends of a first sync over a slow link. What was copied and
// saved before is not copied again. It fails when the first sync leaves an object out.
func TestKillDuringFirstSync(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const rate, slowRate, megabytes = 12 << 20, 2 << 20, 64
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	slow := harness.NewLink(t, east.NATS, rate)
	east.Flags = []string{"--advertise", slow.URL()}
	east.Start()
	west.Start()
	east.CreateImage("vms/prod/a", fmt.Sprintf("%dMiB", megabytes), "--object-size", "1MiB")
	fillImage(t, east, "vms/prod/a")
	harness.Peers(t, "vms", east, west)
	west.Must("mirror", "add", "vms/prod")
	// What is shown as copied is saved within two seconds. More than half is shown when west
	// is killed, so that half was saved.
	slow.SlowDown(t, megabytes/2<<20, slowRate)
	copied := awaitCopied(t, west, megabytes/2+megabytes/8)
	west.Kill()
	west.Start()
	again := awaitCopied(t, west, copied.Progress.Objects)
	t.Logf("killed after %d of %d objects, went on with %d", copied.Progress.Objects, copied.Progress.Total, again.Progress.Objects)
	slow.SetRate(rate)
	east.Kill()
	east.Start()
	harness.AwaitLevel(t, east, west, "vms/prod")
	harness.SameContent(t, east, west, "vms/prod/a")
	ended := west.Lifecycle("sync_ended")
	if len(ended) != 1 {
		t.Fatalf("the first sync ended %d times: %q", len(ended), ended)
	}
	// Its last run tells what it copied itself.
	var objects, bytes int
	if _, err := fmt.Sscanf(ended[0], "%d objects, %d bytes", &objects, &bytes); err != nil {
		t.Fatalf("%q: %v", ended[0], err)
	}
	if objects < megabytes || bytes > megabytes/2<<20 {
		t.Errorf("the last run of the first sync copied %d bytes of %d MiB, of which half had been there: %s", bytes, megabytes, ended[0])
	}
	t.Logf("the last run copied %d bytes", bytes)
}

// awaitCopied waits until a first sync has copied so many objects.
func awaitCopied(t *testing.T, s *harness.Site, objects uint64) harness.MirrorState {
	t.Helper()
	var m harness.MirrorState
	harness.Await(t, harness.WaitTimeout, fmt.Sprintf("%d objects are copied", objects), func() (err error) {
		m, err = s.MirrorNow("vms/prod")
		if err != nil {
			return err
		}
		if m.State == "replaying" {
			t.Fatal("the first sync ended before it could be killed: slow the link down")
		}
		return harness.Unless(m.Progress != nil && m.Progress.Objects >= objects, "%s: %v %s", m.State, m.Progress, m.Error)
	})
	return m
}

// fillImage writes noise all over an image.
func fillImage(t *testing.T, s *harness.Site, image string) {
	t.Helper()
	conn := s.Dial(image)
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	noise := rand.NewChaCha8([32]byte{1})
	data := make([]byte, 1<<20)
	for at := uint64(0); at < conn.Size(); at += uint64(len(data)) {
		_, _ = noise.Read(data) // never fails
		if err := conn.WriteAt(ctx, data, at, false); err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.Close(ctx); err != nil {
		t.Fatal(err)
	}
}

// TestKillWhileFollowing kills either site at random moments while a replica follows. It fails
// when the follower passes over a message.
func TestKillWhileFollowing(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := harness.Pair(t)
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		east.CreateImage(image, "16MiB", "--object-size", "1MiB")
	}
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 16<<20, images...)
	long, began := harness.CourseTime(t), time.Now()
	rounds := 0
	for ; rounds < 6 || rounds < 24 && time.Since(began) < long; rounds++ {
		w := l.Start(east)
		w.AwaitWrites(seeded.Rand(t).Int64N(400))
		if rounds%3 != 1 {
			west.Kill()
		}
		w.AwaitWrites(seeded.Rand(t).Int64N(400))
		if rounds%3 != 0 {
			east.Kill()
			w.Abandon()
			east.Start()
		} else {
			w.End()
		}
		if rounds%3 != 1 {
			west.Start()
		}
	}
	harness.AwaitLevel(t, east, west, "vms/prod")
	l.DemandComplete(east)
	harness.SameContent(t, east, west, images...)
	if syncs := west.Lifecycle("sync_ended"); len(syncs) != 1 {
		t.Errorf("the copy was synced from scratch %d times: %q", len(syncs), syncs)
	}
	t.Logf("%d rounds in %s", rounds, harness.Seconds(began))
}
