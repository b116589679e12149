//go:build medium || long

package node_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// block is what a test writes to a MiB of an image.
func block(n int) []byte { return bytes.Repeat([]byte{byte(n%250 + 1)}, 1<<20) }

// fill writes one MiB after the other, each forced, until the disk is full, and returns how
// many were acknowledged.
func fill(t *testing.T, conn *nbdclient.Conn) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*harness.WaitTimeout)
	defer cancel()
	for n := range 1024 {
		switch err := conn.WriteAt(ctx, block(n), uint64(n)<<20, true); {
		case errors.Is(err, wire.ENOSPC):
			return n
		case err != nil:
			t.Fatalf("after %d MiB: %v", n, err)
		}
	}
	t.Fatal("the disk does not get full")
	return 0
}

// demandFilled fails the test unless an image has the first MiB blocks of fill, but for those below
// from, which were discarded.
func demandFilled(t *testing.T, conn *nbdclient.Conn, from, to int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	got := make([]byte, 1<<20)
	for n := range to {
		want := block(n)
		if n < from {
			want = make([]byte, 1<<20)
		}
		if err := conn.ReadAt(ctx, got, uint64(n)<<20); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got, want) {
			t.Fatalf("MiB %d is not as it was acknowledged", n)
		}
	}
}

// TestFullDisk fills a disk of 400 MiB. Nothing that was acknowledged is lost, be the process
// killed or not; the disk is named; and all that makes room works, until writes do again.
func TestFullDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s := harness.NewSite(t, "east")
	s.OnDisk("400")
	s.Start()
	s.CreateImage("vms/prod/a", "1GiB")
	s.CreateImage("vms/prod/unused", "64MiB")
	s.Must("snap", "create", "vms/prod/a@before")
	s.Must("dir", "create", "vms/empty")

	written := fill(t, s.Dial("vms/prod/a"))
	t.Logf("%d MiB were written", written)
	if written < 200 {
		t.Errorf("a disk of 400 MiB is full after %d MiB", written)
	}
	if r := s.Run("status"); !strings.Contains(r.Stdout, "the disk of "+s.Data()) {
		t.Errorf("the disk is not named:\n%s", r)
	}
	s.Kill()
	s.Start()
	conn := s.Dial("vms/prod/a")
	demandFilled(t, conn, 0, written)

	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	const discarded = 16 // MiB, in pieces as a file system's trim may ask for them
	for n := range uint64(discarded << 20 / 4096) {
		if err := conn.Trim(ctx, n*4096, 4096, false); err != nil {
			t.Fatalf("discard %d: %v", n, err)
		}
	}
	s.Must("snap", "remove", "vms/prod/a@before")
	s.Must("image", "remove", "vms/prod/unused")
	s.Must("dir", "remove", "vms/empty")
	s.Must("journal", "reset", "vms/prod")
	harness.Await(t, harness.WaitTimeout, "there is room for a write", func() error {
		return conn.WriteAt(ctx, block(written), uint64(written)<<20, true)
	})
	s.Kill()
	s.Start()
	demandFilled(t, s.Dial("vms/prod/a"), discarded, written+1)
}

// TestDiskFilledBySomethingElse leaves no byte free: nothing freezes, and all goes on when
// there is room, without a restart.
func TestDiskFilledBySomethingElse(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	s := harness.NewSite(t, "east")
	s.OnDisk("200")
	s.Start()
	s.CreateImage("vms/prod/a", "1GiB")
	conn := s.Dial("vms/prod/a")
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	if err := conn.WriteAt(ctx, block(0), 0, true); err != nil {
		t.Fatal(err)
	}
	hog := s.FillDisk()
	// A write that comes before the site's next measurement reaches NATS, and then waits until there is space.
	s.AwaitCritical(condition.DiskFull, "vms/prod")
	began := time.Now()
	if err := conn.WriteAt(ctx, block(1), 1<<20, true); !errors.Is(err, wire.ENOSPC) {
		t.Errorf("a write to a full disk: %v", err)
	}
	if took := time.Since(began); took > fullBound {
		t.Errorf("it took %s", took)
	}
	if err := os.Remove(hog); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, harness.WaitTimeout, "there is room for a write", func() error { return conn.WriteAt(ctx, block(1), 1<<20, true) })
	demandFilled(t, conn, 0, 2)
}
