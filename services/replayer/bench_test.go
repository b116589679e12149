package replayer

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// steadyRate is the writes per second of the lag benchmark: of 4 KiB, about half of what one
// directory takes.
const steadyRate = 4000

// BenchmarkSteadyLag measures the time from the acknowledgement of a write at the owner until a follower in the same
// process has applied it, under a steady load of 4 KiB writes without flushes.
//
//	go test ./services/replayer -run '^$' -bench SteadyLag -benchtime 1x
func BenchmarkSteadyLag(b *testing.B) {
	east, west := newPair(b)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 30})
	west.follow()
	west.sameAs(east)
	for b.Loop() {
		lags := steadyLag(b, east, west, 20*time.Second)
		slices.Sort(lags)
		for name, part := range map[string]float64{"median": 0.5, "p90": 0.9, "p99": 0.99, "max": 1} {
			at := lags[min(len(lags)-1, int(part*float64(len(lags))))]
			b.ReportMetric(float64(at.Microseconds())/1000, "ms/"+name)
		}
	}
}

// steadyLag returns the lags of samples that are taken while a load runs for a time: from
// when all that was acknowledged stood at a position, until the follower has applied it.
func steadyLag(b *testing.B, east, west *party, during time.Duration) []time.Duration {
	ctx, cancel := context.WithTimeout(context.Background(), during)
	defer cancel()
	dev := east.open("vms/prod/disk0")
	defer func() { _ = dev.Close(context.Background()) }()
	type sample struct {
		at   time.Time
		mark events.Position
	}
	samples := make(chan sample, 1<<16)
	var working sync.WaitGroup
	working.Go(func() {
		defer close(samples)
		block := noise(4096)
		slots := make(chan struct{}, 64)
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for n := 0; ctx.Err() == nil; n++ {
			<-tick.C
			for range steadyRate / 1000 {
				slots <- struct{}{}
				dev.Write(context.Background(), block, rand.Uint64N(1<<18)*4096, false, func(err error) {
					if err != nil {
						b.Error(err)
					}
					<-slots
				})
			}
			if n%10 == 0 {
				status, err := ask(east, api.DirectoryStatus, api.Nothing{})
				if err == nil {
					samples <- sample{time.Now(), status.Position.Position}
				}
			}
		}
	})
	var lags []time.Duration
	own := west.follower.followers.Get(west.id).Status.Copy()
	for s := range samples {
		for {
			changed := own.Applier.Changed()
			if own.Applier.Marks().Applied.Position >= s.mark {
				lags = append(lags, time.Since(s.at))
				break
			}
			<-changed
		}
	}
	working.Wait()
	return lags
}

// BenchmarkResync is the resync of an image of 4 GiB after a split brain in which random
// blocks of 4 KiB were written at both sites, 1 % of the image at each. It needs 20 GiB of
// disk: go test ./services/replayer -run - -bench BenchmarkResync -benchtime 1x -timeout 30m.
func BenchmarkResync(b *testing.B) {
	const size = 4 << 30
	for b.Loop() {
		b.StopTimer()
		rng := rand.New(rand.NewPCG(1, 2))
		east, west := newPair(b)
		east.own("")
		must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
		data := make([]byte, events.PayloadMax)
		for off := uint64(0); off < size; off += events.PayloadMax {
			for i := 0; i < len(data); i += 512 {
				data[i], data[i+1] = byte(rng.Uint32()), byte(rng.Uint32())
			}
			east.write("disk0", data, off)
		}
		west.follow()
		west.within(10*time.Minute, func() bool { return west.shows(follow.Replaying, "")() && west.status().Lag == api.Lag{} })
		west.sameAs(east)
		west.release()
		west.own(events.TagForced)
		east.scribble(rng, "disk0", size, size/4096/100)
		west.scribble(rng, "disk0", size, size/4096/100)
		west.release()
		b.StartTimer()
		west.acquire(1, false)
		west.within(10*time.Minute, func() bool { return len(west.notes(events.ResyncEnded)) > 0 && west.shows(follow.Replaying, "")() })
		b.StopTimer()
		west.sameAs(east)
		b.ReportMetric(float64(west.travelled())*100/size, "%-travelled")
		b.StartTimer()
	}
}

// within waits for longer than a test would.
func (p *party) within(limit time.Duration, ok func() bool) {
	p.t.Helper()
	deadline := time.Now().Add(limit)
	for !ok() {
		if time.Now().After(deadline) {
			p.t.Fatal("it takes too long")
		}
		sitetest.Eventually(p.t, "some time passes", func() bool { return time.Now().UnixMilli()%500 < 50 })
	}
}
