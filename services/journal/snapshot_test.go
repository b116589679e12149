package journal

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// A snapshot under load: no entry stands between its start and its finish, and it holds
// exactly what was acknowledged before it was asked for, and nothing that was sent after
// it was answered. A group snapshot is of one position for all images.
func TestSnapshotUnderLoad(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	const images, blocks = 2, 64
	var acknowledged [images]atomic.Uint64 // each image is filled with rising numbers, block by block
	var sent [images]atomic.Uint64
	var writers sync.WaitGroup
	ctx, halt := context.WithCancel(t.Context())
	for i := range images {
		create(t, d, fmt.Sprint("disk", i), 8<<20)
		dev := open(t, s, fmt.Sprint("vms/prod/disk", i))
		writers.Go(func() {
			done := make(chan error, 1)
			for n := uint64(1); ctx.Err() == nil; n++ {
				sent[i].Store(n)
				dev.Write(t.Context(), bytes.Repeat([]byte{byte(n), byte(n >> 8)}, 2048), (n%blocks)*4096, false, func(err error) { done <- err })
				if err := <-done; err != nil {
					t.Errorf("write: %v", err)
					return
				}
				acknowledged[i].Store(n)
			}
		})
	}
	type bounds struct{ least, most [images]uint64 }
	taken := map[string]bounds{}
	for i := range 10 {
		name := fmt.Sprint("s", i)
		var b bounds
		for config := range images {
			b.least[config] = acknowledged[config].Load()
		}
		made := must(t, at, d, api.SnapCreate, snapRequest("", name))
		for config := range images {
			b.most[config] = sent[config].Load()
		}
		taken[name] = b
		if len(made) != images || made[0].Position != made[1].Position || !made[0].Group {
			t.Fatalf("%+v", made)
		}
	}
	halt()
	writers.Wait()
	var before logEntry
	for _, e := range journalOf(t, at, d) {
		start, isSnapshot := before.Event.(events.OperationStarted)
		if isSnapshot {
			_, isSnapshot = start.Intent.(events.SnapshotsCreated)
		}
		if f, ok := e.Event.(events.OperationFinished); isSnapshot && (!ok || f.Started != before.position) {
			t.Errorf("%T at %v follows the start of a snapshot at %v", e.Event, e.position, before.position)
		}
		before = e
	}
	check := func() {
		for name, b := range taken {
			for config := range images {
				dev := open(t, s, fmt.Sprintf("vms/prod/disk%d@%s", config, name))
				checkPrefix(t, read(t, dev, 0, blocks*4096), b.least[config], b.most[config])
				wantNil(t, dev.Close(t.Context()))
			}
		}
	}
	check()
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	check()
	if all := must(t, at, d, api.SnapList, api.ImageRequest{}); len(all) != 10*images {
		t.Errorf("%d snapshots", len(all))
	}
	must(t, at, d, api.SnapRemove, snapRequest("", "s3"))
	if all := must(t, at, d, api.SnapList, api.ImageRequest{}); len(all) != 9*images {
		t.Errorf("%d snapshots after one was removed of all", len(all))
	}
}

// checkPrefix demands that an image holds the writes 1 to n, for an n within bounds.
func checkPrefix(t *testing.T, content []byte, least, most uint64) {
	t.Helper()
	newest := uint64(0)
	at := map[uint64]uint64{}
	for block := uint64(0); block*4096 < uint64(len(content)); block++ {
		p := content[block*4096:]
		n := uint64(p[0]) | uint64(p[1])<<8
		at[block] = n
		newest = max(newest, n)
	}
	if newest < least || newest > most {
		t.Errorf("the snapshot holds %d writes, not %d to %d", newest, least, most)
	}
	blocks := uint64(len(at))
	for block, n := range at {
		want := newest - (newest+blocks-block)%blocks
		if newest < blocks && block > newest {
			want = 0
		}
		if n != want {
			t.Errorf("block %d holds write %d, not %d of %d", block, n, want, newest)
		}
	}
}

// BenchmarkSnapshotUnderLoad measures how long a snapshot of an image takes, from request
// to answer, while a client writes blocks of 4 KiB at full speed, 16 at a time, and how
// many writes that client gets through. The time must not depend on the image's size.
func BenchmarkSnapshotUnderLoad(b *testing.B) {
	for _, size := range []uint64{64 << 20, 1 << 40} {
		b.Run(fmt.Sprintf("%dMiB", size>>20), func(b *testing.B) {
			at := sitetest.Start(b, "east")
			s, _ := start(b, at)
			d := acquire(b, s)
			create(b, d, "disk0", size)
			ctx, halt := context.WithCancel(b.Context())
			wrote := load(ctx, b, s, size)
			var times []time.Duration
			started := time.Now()
			for b.Loop() {
				name := fmt.Sprint("s", len(times)%200)
				if len(times) >= 200 {
					must(b, at, d, api.SnapRemove, snapRequest("disk0", name))
				}
				begun := time.Now()
				must(b, at, d, api.SnapCreate, snapRequest("disk0", name))
				times = append(times, time.Since(begun))
				wantNil(b, d.opened.operations.AwaitSettled(ctx)) // real clients pause between snapshots
			}
			took := time.Since(started)
			halt()
			slices.Sort(times)
			b.ReportMetric(float64(times[len(times)/2].Microseconds())/1000, "ms/median")
			b.ReportMetric(float64(times[len(times)*99/100].Microseconds())/1000, "ms/p99")
			b.ReportMetric(float64(wrote())/took.Seconds(), "writes/s")
		})
	}
}

// load writes until ctx ends; the returned function waits for that and says how much.
func load(ctx context.Context, b *testing.B, s *Service, size uint64) (writes func() uint64) {
	dev := open(b, s, "vms/prod/disk0")
	block := pattern(1, 4096)
	slots := make(chan struct{}, 16)
	n := uint64(0)
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; n++ {
			slots <- struct{}{}
			dev.Write(context.Background(), block, n*7919*4096%size, false, func(err error) {
				if err != nil {
					b.Errorf("write: %v", err)
				}
				<-slots
			})
		}
	})
	return func() uint64 {
		running.Wait()
		return n
	}
}
