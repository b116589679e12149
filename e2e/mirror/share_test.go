//go:build medium || long

package mirror_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// A source interleaves the messages of its directories.
func TestBacklogsCrossBetweenReleases(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	for name, binaries := range map[string][2]string{"to the release": {"", old}, "from the release": {old, ""}} {
		t.Run(name, func(t *testing.T) {
			east, west, line := slowPairOfBoth(t, binaries[0], binaries[1])
			dirs := followed(t, east, west, 3)
			line.SetSpeed(faultlink.Speed{Rate: 50 * faultlink.Mbit, RoundTrip: 20 * time.Millisecond})
			west.Must("mirror", "peer", "set", "vms", "east", "--bandwidth", "30Mbit")
			for _, dir := range dirs {
				east.Put(dir+"/disk", 0, harness.Fresh(t, 4<<20))
			}
			for _, dir := range dirs {
				harness.AwaitLevel(t, east, west, dir)
				harness.SameContent(t, east, west, dir+"/disk")
			}
			if resyncs := west.Lifecycle("resync_started"); len(resyncs) > 0 {
				t.Errorf("the journals did not arrive whole: %q", resyncs)
			}
		})
	}
}

// followed creates directories with an image each, and waits until west follows them.
func followed(t *testing.T, east, west *harness.Site, n int) (dirs []string) {
	t.Helper()
	for i := range n {
		dirs = append(dirs, fmt.Sprintf("vms/d%02d", i))
		east.CreateImage(dirs[i]+"/disk", "16MiB")
		west.Must("mirror", "add", dirs[i])
	}
	for _, dir := range dirs {
		harness.AwaitLevel(t, east, west, dir)
	}
	return dirs
}

// TestSharedLinkNumbers measures 18 light directories, one of them synchronous, beside two that fill the link:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run TestSharedLinkNumbers -v ./e2e/mirror
func TestSharedLinkNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	for _, program := range [][2]string{{"today", ""}, {"previous release", harness.PreviousProgram(t)}} {
		for _, mbit := range []int{16, 100} {
			for _, capped := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, %d Mbit, capped %t", program[0], mbit, capped), func(t *testing.T) {
					measureSharing(t, program[1], mbit, capped)
				})
			}
		}
	}
}

func measureSharing(t *testing.T, program string, mbit int, capped bool) {
	const seconds = 15
	east, west, line := slowPairOfBoth(t, program, program)
	dirs := followed(t, east, west, 20)
	east.Must("mirror", "set", dirs[2], "--synchronous")
	speed := faultlink.Speed{Rate: mbit * faultlink.Mbit, RoundTrip: 50 * time.Millisecond}
	rate := speed.Rate
	if capped {
		speed.Rate = 0
		west.Must("mirror", "peer", "set", "vms", "east", "--bandwidth", fmt.Sprint(mbit, "Mbit"))
	}
	line.SetSpeed(speed)
	ctx, cancel := context.WithTimeout(t.Context(), seconds*time.Second)
	defer cancel()
	_, before := line.Carried()
	var running sync.WaitGroup
	for _, dir := range dirs[:2] {
		disk, data := east.Dial(dir+"/disk"), harness.Fresh(t, 1<<20)
		running.Go(func() {
			for range wait.Every(ctx, time.Duration(len(data))*time.Second/time.Duration(rate)) { // each could fill the link alone
				if err := disk.WriteAt(t.Context(), data, 0, false); err != nil {
					t.Error(err)
				}
			}
		})
	}
	lags, flushes := make([]time.Duration, 18), make([]time.Duration, 18)
	for i, dir := range dirs[2:] {
		running.Go(func() { lags[i], flushes[i] = writeLightly(ctx, t, east, west, dir+"/disk") })
	}
	<-ctx.Done()
	_, after := line.Carried()
	running.Wait()
	t.Logf("the link is %.0f %% full; the longest lag is %.1f s, and the longest synchronous flush %.2f s",
		100*float64(after-before)/float64(rate*seconds), slices.Max(lags).Seconds(), flushes[0].Seconds())
}

// writeLightly writes 4 KiB with FUA ten times a second, until ctx ends. It returns the longest time for which the replica
// has lacked a write, and the longest that a write has taken.
func writeLightly(ctx context.Context, t *testing.T, east, west *harness.Site, image string) (lag, flush time.Duration) {
	disk, replica := east.Dial(image), west.Dial(image)
	data, number := harness.Fresh(t, 4<<10), make([]byte, 8)
	var answered []time.Time
	for range wait.Every(ctx, 100*time.Millisecond) {
		err := replica.ReadAt(t.Context(), number, 0)
		if arrived := binary.BigEndian.Uint64(number); arrived < uint64(len(answered)) {
			lag = max(lag, time.Since(answered[arrived]))
		}
		binary.BigEndian.PutUint64(data, uint64(len(answered)+1))
		began := time.Now()
		if err == nil {
			err = disk.WriteAt(t.Context(), data, 0, true)
		}
		if err != nil {
			t.Error(err)
			break
		}
		flush = max(flush, time.Since(began))
		answered = append(answered, time.Now())
	}
	return lag, flush
}

// TestFastLinkNumbers compares with the previous release how fast a replica catches up over loopback:
//
//	TIDEMARK_NUMBERS=5 go test -tags medium -run TestFastLinkNumbers -v ./e2e/mirror
func TestFastLinkNumbers(t *testing.T) {
	sitetest.ProductionTimeouts(t) // as the release has
	const directories, each = 4, 128 << 20
	rounds, data := harness.NumbersRounds(t), harness.Fresh(t, 16<<20)
	var catchUp [2]func() float64
	for i, program := range []string{"", harness.PreviousProgram(t)} {
		east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
		for _, site := range []*harness.Site{east, west} {
			site.Binary = program
			site.Start()
		}
		harness.Peers(t, "vms", east, west)
		dirs := followed(t, east, west, directories)
		catchUp[i] = func() float64 {
			west.Must("mirror", "pause", "vms/...")
			for _, dir := range dirs {
				for range each / len(data) {
					east.Put(dir+"/disk", 0, data)
				}
			}
			began := time.Now()
			west.Must("mirror", "resume", "vms/...")
			for _, dir := range dirs {
				harness.AwaitLevel(t, east, west, dir)
			}
			return directories * each / time.Since(began).Seconds() / (1 << 20)
		}
	}
	var today, released []float64
	for range rounds {
		today = append(today, catchUp[0]())
		released = append(released, catchUp[1]())
	}
	t.Logf("%.0f MiB/s, and %.0f with the release: a ratio of %.2f", today, released, harness.Middle(today)/harness.Middle(released))
}
