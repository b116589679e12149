//go:build medium || long

package backup_test

import (
	"context"
	"encoding/binary"
	"path"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/job"
	"tidemark/internal/store"
)

// The tests of this file measure, and need TIDEMARK_TEST_VERSITYGW as in `.ci/run s3`:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run 'Test(Shipping|DayOfSegments)Numbers' -v ./e2e/backup

// TestShippingNumbers compares a guest's write rate with and without shipping. The bucket shares the machine.
func TestShippingNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	_, far := newDistantBucket(t)
	s := harness.StartSite(t, "east", "--backup-repo=vault="+far.file)
	s.Must(harness.InVault("init")...)
	s.CreateImage(harness.NumbersImage, "256MiB")
	dir := path.Dir(harness.NumbersImage)
	harness.FioWrites(t, s, "--rw=write --bs=1m --size=256m")
	for _, load := range []string{"--iodepth=1 --fsync=1", "--iodepth=16"} {
		rate := func() float64 {
			return harness.FioWrites(t, s, "--rw=randwrite --bs=4k --size=256m --refill_buffers --time_based --runtime=20 "+load).Write.IOPS
		}
		for range rounds {
			harness.Settle(t, s, dir)
			without := rate()
			s.Must("schedule", "create", dir, "c", harness.LeapDay, "--backup=vault", "--continuous=10s")
			s.AwaitShipped(dir)
			harness.Settle(t, s, dir)
			with := rate()
			t.Logf("%s: %.0f writes per second with shipping, and %.0f without: %.2f; the newest moment is %.1f s old", load, with, without, with/without, s.Continuous(dir).AgeSeconds)
			s.Must("schedule", "remove", dir, "c")
		}
	}
}

// TestDayOfSegmentsNumbers opens the last of 8,640 segments, each of 100 blocks that are scattered over 1 TiB.
func TestDayOfSegmentsNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	v, far := newDistantBucket(t)
	s := harness.StartSite(t, "east", v.Flag())
	s.Must(harness.InVault("init")...)
	s.CreateImage("vms/db/disk", "1TiB")
	s.ShipContinuously("vms/db")
	base := s.AwaitShipped("vms/db")
	s.Terminate()
	last := appendADay(t, far.direct, base)

	began := time.Now()
	server := harness.ServeBackups(t, far.file)
	conn, p := server.Dial("vms/db/disk@latest"), make([]byte, store.BlockSize)
	defer harness.HangUp(conn)
	if err := conn.ReadAt(t.Context(), p, last); err != nil || binary.BigEndian.Uint64(p) != last {
		t.Fatalf("the last block: %x, %v", p[:8], err)
	}
	_, most := harness.ResidentKiB(t, server.Process)
	t.Logf("opened in %s, with %d requests and %d MiB", harness.Seconds(began), far.reads.Load(), most>>10)
}

// appendADay writes each range's offset into it, and returns one of the last segment.
func appendADay(t *testing.T, endpoint, base string) (last uint64) {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	storage, err := bucket.Open(bucket.Config{URL: "s3://backups/far", Endpoint: endpoint, AccessKey: "tester", SecretKey: "secret"})
	must(err)
	r, err := repo.Open(t.Context(), storage, "open sesame")
	must(err)
	head, err := r.Get(t.Context(), base)
	must(err)
	tip, random, size := r.TipOf(head), seeded.Rand(t), head.Images[0].Size
	change := repo.Change{Kept: size, Holes: func(func(uint64, uint64) bool) {}}
	change.Data = func(yield func(offset, length uint64) bool) {
		stride := size / store.BlockSize / 100
		for i := range uint64(100) {
			if last = (i*stride + random.Uint64N(stride-1)) * store.BlockSize; !yield(last, store.BlockSize) {
				return
			}
		}
	}
	change.Read = func(_ context.Context, p []byte, offset uint64) error {
		binary.BigEndian.PutUint64(p, offset)
		return nil
	}
	for range 8640 {
		head.Position, head.Time = head.Position+100, head.Time+events.Instant(10*time.Second)
		tip, err = r.Append(t.Context(), tip, head, []repo.Change{change}, job.NewMeter(job.Rule{}, job.Fixed(0)))
		must(err)
	}
	return last
}
