//go:build medium || long

package mirror_test

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd/nbdclient"
)

// numbersPair is two sites, and a directory with one image that the second one follows.
func numbersPair(t *testing.T, size string) (east, west *harness.Site) {
	t.Helper()
	east, west = harness.Pair(t)
	east.CreateImage(harness.NumbersImage, size)
	west.Must("mirror", "add", harness.NumbersDir)
	harness.AwaitLevel(t, east, west, harness.NumbersDir)
	return east, west
}

// TestLagNumbers measures how long after its acknowledgement at the primary a write can be
// read at the follower, while fio writes 4 KiB at random at half of what it reached
// before. Each sample is one write of its own, looked for at the follower again and again.
// Runs only with TIDEMARK_NUMBERS:
//
//	TIDEMARK_NUMBERS=200 go test -tags medium -run TestLagNumbers -timeout 1h -v ./e2e/mirror
func TestLagNumbers(t *testing.T) {
	samples := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	east, west := numbersPair(t, "4GiB")
	const load = "--rw=randwrite --bs=4k --iodepth=32 --offset=1M --size=3G --time_based "
	most := harness.FioWrites(t, east, load+"--runtime=5").Write.IOPS
	harness.AwaitLevel(t, east, west, harness.NumbersDir)
	var writing sync.WaitGroup
	var half harness.FioJob
	writing.Go(func() {
		half = harness.FioWrites(t, east, fmt.Sprintf("%s--runtime=20 --rate_iops=%d", load, int(most/2)))
	})
	source, copied := east.Dial(harness.NumbersImage), west.Dial(harness.NumbersImage)
	ended := make(chan struct{})
	go func() { writing.Wait(); close(ended) }()
	lags := lagsOf(t, source, copied, samples, ended)
	<-ended
	slices.Sort(lags)
	at := func(part float64) time.Duration {
		return lags[int(part*float64(len(lags)-1))].Round(100 * time.Microsecond)
	}
	t.Logf("%.0f writes/s at most, %.0f while %d samples were taken: lag median %s (wanted under 50ms), p99 %s (wanted under 250ms), max %s",
		most, half.Write.IOPS, len(lags), at(0.5), at(0.99), at(1))
}

// lagsOf takes samples until there are enough, or the load has ended.
func lagsOf(t *testing.T, source, copied *nbdclient.Conn, samples int, ended <-chan struct{}) []time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	var lags []time.Duration
	mark, seen := make([]byte, harness.NumbersBlock), make([]byte, harness.NumbersBlock)
	for n := range samples {
		select {
		case <-ended:
			return lags
		case <-time.After(time.Duration(seeded.Rand(t).IntN(100)) * time.Millisecond):
		}
		at := uint64(n%256) * harness.NumbersBlock
		copy(mark, fmt.Sprintf("sample %d", n))
		if err := source.WriteAt(ctx, mark, at, false); err != nil {
			t.Fatal(err)
		}
		written := time.Now()
		for {
			if err := copied.ReadAt(ctx, seen, at); err != nil {
				t.Fatal(err)
			}
			if slices.Equal(seen, mark) {
				break
			}
			<-time.After(time.Millisecond)
		}
		lags = append(lags, time.Since(written))
	}
	return lags
}

// TestFailOverNumbers measures how long a directory takes no writes while it is moved in
// order, and how long after a promotion by force is asked for, with the primary's site
// killed, the other one takes a write. Runs only with TIDEMARK_NUMBERS.
func TestFailOverNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	var orderly, forced []float64
	for range rounds {
		east, west := numbersPair(t, "1GiB")
		writeBlocks(t, east)
		harness.AwaitLevel(t, east, west, harness.NumbersDir)
		began := time.Now()
		east.Must("mirror", "demote", harness.NumbersDir)
		awaitWritable(t, west)
		orderly = append(orderly, time.Since(began).Seconds())
		harness.AwaitLevel(t, west, east, harness.NumbersDir)
		writeBlocks(t, west)
		west.Kill()
		began = time.Now()
		east.Must("mirror", "promote", "--force", harness.NumbersDir)
		awaitWritable(t, east)
		forced = append(forced, time.Since(began).Seconds())
		east.Terminate()
	}
	t.Logf("demote to promoted and written: median %.0f ms, at most %.0f (wanted under 1000)", 1e3*harness.Middle(orderly), 1e3*slices.Max(orderly))
	t.Logf("promoted by force after a kill, and written: median %.0f ms, at most %.0f (wanted under 2000)", 1e3*harness.Middle(forced), 1e3*slices.Max(forced))
}

func writeBlocks(t *testing.T, s *harness.Site) {
	t.Helper()
	conn := s.Dial(harness.NumbersImage)
	defer harness.HangUp(conn)
	for at := range uint64(500) {
		if err := conn.WriteAt(t.Context(), make([]byte, harness.NumbersBlock), at*harness.NumbersBlock, false); err != nil {
			t.Fatal(err)
		}
	}
}

// awaitWritable promotes a site if it is not, and returns when it has taken a write.
func awaitWritable(t *testing.T, s *harness.Site) {
	t.Helper()
	harness.AwaitEvery(t, harness.FastPoll, harness.WaitTimeout, s.Name+" takes a write", func() error {
		if r := s.Run("mirror", "promote", harness.NumbersDir); r.Code != 0 && r.Code != 5 {
			t.Fatal(r)
		}
		conn, err := nbdclient.Dial(t.Context(), "unix", s.Socket, harness.NumbersImage)
		if err != nil {
			return err
		}
		defer harness.HangUp(conn)
		return conn.WriteAt(t.Context(), make([]byte, harness.NumbersBlock), 0, true)
	})
}

// TestResyncNumbers measures what of an image of 4 GiB travels after a split brain in which
// one percent of it was changed on the side that gives up, and how long that takes, and at
// which rate the image was copied first. Runs only with TIDEMARK_NUMBERS.
func TestResyncNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	harness.Need(t, "fio")
	const size = 4 << 30
	f := harness.NewFleet(t, []string{"east", "west"}, harness.EveryPair(2))
	east, west := f.Sites[0], f.Sites[1]
	east.CreateImage(harness.NumbersImage, fmt.Sprint(size))
	harness.FioWrites(t, east, "--rw=write --bs=1M --iodepth=16 --size=4G")
	began := time.Now()
	west.Must("mirror", "add", harness.NumbersDir)
	harness.AwaitLevelWithin(t, east, west, 20*harness.WaitTimeout)
	took := time.Since(began)
	t.Logf("first sync of %d MB: %s, %.0f MB/s", size/1000000, took.Round(10*time.Millisecond), size/1e6/took.Seconds())
	f.Around(1, (*harness.Link).Cut)
	west.Must("mirror", "promote", "--force", harness.NumbersDir)
	changed := fmt.Sprintf("--rw=randwrite --bs=64k --iodepth=16 --size=4G --io_size=%d", size/100)
	harness.FioWrites(t, east, changed)
	harness.FioWrites(t, west, "--rw=randwrite --bs=4k --iodepth=16 --size=4G --io_size=4M")
	east.Must("mirror", "demote", harness.NumbersDir)
	f.Around(1, (*harness.Link).Heal)
	east.AwaitState(harness.NumbersDir, "split_brain")
	before := f.Wires[[2]int{0, 1}].TotalBytes()
	began = time.Now()
	east.Must("mirror", "resync", harness.NumbersDir)
	harness.AwaitLevelWithin(t, west, east, 20*harness.WaitTimeout)
	took = time.Since(began)
	moved := f.Wires[[2]int{0, 1}].TotalBytes() - before
	t.Logf("resync after 1%% of %d MB was changed at random in 64 KiB: %.1f MB travelled, %.2f %% of the image (wanted under 3 %%), in %s",
		size/1000000, float64(moved)/1e6, 100*float64(moved)/size, took.Round(10*time.Millisecond))
	if east.Digest(harness.NumbersImage) != west.Digest(harness.NumbersImage) {
		t.Error("the images differ after the resync")
	}
}

// TestStateNumbers measures how much a replica keeps besides the data: the size of its
// metadata for each GiB that was written, in order and at random. Runs only with TIDEMARK_NUMBERS.
func TestStateNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	harness.Need(t, "fio")
	for _, c := range []struct{ name, flags string }{
		{"in order, 128 KiB", "--rw=write --bs=128k"},
		{"at random, 4 KiB", "--rw=randwrite --bs=4k"},
	} {
		east, west := numbersPair(t, "4GiB")
		harness.FioWrites(t, east, c.flags+" --iodepth=32 --size=4G --io_size=1G")
		harness.AwaitLevelWithin(t, east, west, 20*harness.WaitTimeout)
		west.Terminate() // with a checkpoint
		metadata := sizeOf(t, west.Data(), func(name string) bool { return strings.HasSuffix(name, ".db") })
		t.Logf("1 GiB written %s: %.0f KiB of metadata at the replica", c.name, float64(metadata)/1024)
		east.Terminate()
	}
}

// sizeOf adds up the files below a folder that are wanted.
func sizeOf(t *testing.T, dir string, wanted func(string) bool) (sum int64) {
	t.Helper()
	err := filepath.WalkDir(filepath.Join(dir, "replicas"), func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !wanted(name) {
			return err
		}
		info, err := os.Stat(name)
		if err == nil {
			sum += info.Size()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sum
}
