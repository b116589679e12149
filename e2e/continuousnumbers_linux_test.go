package e2e_test

import (
	"context"
	"encoding/binary"
	"path"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/job"
	"tidemark/internal/store"
)

// The tests of this file measure, and need TIDEMARK_TEST_VERSITYGW as in `.ci/run s3`:
//
//	TIDEMARK_NUMBERS=1 go test -run 'Test(Shipping|DayOfSegments)Numbers' -v ./e2e

// TestShippingNumbers compares a guest's write rate with and without shipping. The bucket shares the machine.
func TestShippingNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	need(t, "fio")
	_, far := newDistantBucket(t)
	s := startSite(t, "east", "--backup-repo=vault="+far.file)
	s.must(inVault("init")...)
	s.createImage(numbersImage, "256MiB")
	dir := path.Dir(numbersImage)
	fioWrites(t, s, "--rw=write --bs=1m --size=256m")
	for _, load := range []string{"--iodepth=1 --fsync=1", "--iodepth=16"} {
		rate := func() float64 {
			return fioWrites(t, s, "--rw=randwrite --bs=4k --size=256m --refill_buffers --time_based --runtime=20 "+load).Write.IOPS
		}
		for range rounds {
			settle(t, s, dir)
			without := rate()
			s.must("schedule", "create", dir, "c", leapDay, "--backup=vault", "--continuous=10s")
			s.awaitShipped(dir)
			settle(t, s, dir)
			with := rate()
			t.Logf("%s: %.0f writes per second with shipping, and %.0f without: %.2f; the newest moment is %.1f s old", load, with, without, with/without, s.continuous(dir).AgeSeconds)
			s.must("schedule", "remove", dir, "c")
		}
	}
}

// TestDayOfSegmentsNumbers opens the last of 8,640 segments, each of 100 blocks that are scattered over 1 TiB.
func TestDayOfSegmentsNumbers(t *testing.T) {
	numbersRounds(t)
	v, far := newDistantBucket(t)
	s := startSite(t, "east", v.flag())
	s.must(inVault("init")...)
	s.createImage("vms/db/disk", "1TiB")
	s.shipContinuously("vms/db")
	base := s.awaitShipped("vms/db")
	s.terminate()
	last := appendADay(t, far.direct, base)

	began := time.Now()
	server := serveBackups(t, far.file)
	conn, p := server.dial("vms/db/disk@latest"), make([]byte, store.BlockSize)
	defer hangUp(conn)
	if err := conn.ReadAt(t.Context(), p, last); err != nil || binary.BigEndian.Uint64(p) != last {
		t.Fatalf("the last block: %x, %v", p[:8], err)
	}
	_, most := residentKiB(t, server.process)
	t.Logf("opened in %s, with %d requests and %d MiB", seconds(began), far.reads.Load(), most>>10)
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
