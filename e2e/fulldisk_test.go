package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/services/journal"
)

// onDisk gives a site that has not been started a file system of its own, of so many MiB.
func (s *site) onDisk(mebibytes string) {
	s.t.Helper()
	if os.Geteuid() != 0 {
		s.t.Skip("SKIPPED: only root can mount a small file system")
	}
	if err := os.Mkdir(s.data(), 0o700); err != nil {
		s.t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", s.data(), "tmpfs", 0, "mode=0700,size="+mebibytes+"m"); err != nil {
		s.t.Skipf("SKIPPED: no small file system can be mounted here: %v", err)
	}
	s.t.Cleanup(func() {
		if err := syscall.Unmount(s.data(), syscall.MNT_DETACH); err != nil {
			s.t.Error(err)
		}
	})
}

// block is what a test writes to a MiB of an image.
func block(n int) []byte { return bytes.Repeat([]byte{byte(n%250 + 1)}, 1<<20) }

// fill writes one MiB after the other, each forced, until the disk is full, and returns how
// many were acknowledged.
func fill(t *testing.T, conn *nbdclient.Conn) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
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
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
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
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s := newSite(t, "east")
	s.onDisk("400")
	s.start()
	s.createImage("vms/prod/a", "1GiB")
	s.createImage("vms/prod/unused", "64MiB")
	s.must("snap", "create", "vms/prod/a@before")
	s.must("dir", "create", "vms/empty")

	written := fill(t, s.dial("vms/prod/a"))
	t.Logf("%d MiB were written", written)
	if written < 200 {
		t.Errorf("a disk of 400 MiB is full after %d MiB", written)
	}
	if r := s.run("status"); !strings.Contains(r.stdout, "the disk of "+s.data()) {
		t.Errorf("the disk is not named:\n%s", r)
	}
	s.kill()
	s.start()
	conn := s.dial("vms/prod/a")
	demandFilled(t, conn, 0, written)

	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	const discarded = 16 // MiB, in pieces as a file system's trim may ask for them
	for n := range uint64(discarded << 20 / 4096) {
		if err := conn.Trim(ctx, n*4096, 4096, false); err != nil {
			t.Fatalf("discard %d: %v", n, err)
		}
	}
	s.must("snap", "remove", "vms/prod/a@before")
	s.must("image", "remove", "vms/prod/unused")
	s.must("dir", "remove", "vms/empty")
	s.must("journal", "reset", "vms/prod")
	await(t, waitTimeout, "there is room for a write", func() error {
		return conn.WriteAt(ctx, block(written), uint64(written)<<20, true)
	})
	s.kill()
	s.start()
	demandFilled(t, s.dial("vms/prod/a"), discarded, written+1)
}

// TestDiskFilledBySomethingElse leaves no byte free: nothing freezes, and all goes on when
// there is room, without a restart.
func TestDiskFilledBySomethingElse(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	s := newSite(t, "east")
	s.onDisk("200")
	s.start()
	s.createImage("vms/prod/a", "1GiB")
	conn := s.dial("vms/prod/a")
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	if err := conn.WriteAt(ctx, block(0), 0, true); err != nil {
		t.Fatal(err)
	}
	hog := s.fillDisk()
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
	await(t, waitTimeout, "there is room for a write", func() error { return conn.WriteAt(ctx, block(1), 1<<20, true) })
	demandFilled(t, conn, 0, 2)
}

// fillDisk leaves no byte free, and returns the file that is to go for that.
func (s *site) fillDisk() string {
	s.t.Helper()
	hog := s.data() + "/hog"
	if err := os.WriteFile(hog, make([]byte, 400<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		s.t.Fatalf("fill the disk: %v", err)
	}
	return hog
}

// TestStartOnAFullDisk starts a site that has no byte free. Every request fails with an error that names the full disk
// and blames nothing else, and the site recovers by itself when there is space.
func TestStartOnAFullDisk(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := newSite(t, "east")
	s.onDisk("200")
	s.start()
	s.createImage("vms/prod/a", "64MiB")
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	if err := s.dial("vms/prod/a").WriteAt(ctx, block(0), 0, true); err != nil {
		t.Fatal(err)
	}
	s.kill()
	hog := s.fillDisk()
	s.start()
	for _, command := range [][]string{{"status"}, {"status", "--check"}, {"journal", "info", "vms/prod"}, {"mirror", "status"}} {
		r := s.run(command...)
		if told := r.stdout + r.stderr; !strings.Contains(told, "the disk of "+s.data()) || strings.Contains(told, "is the journal or replayer service") {
			t.Errorf("the disk is not named:\n%s", r)
		}
	}
	if err := os.Remove(hog); err != nil {
		t.Fatal(err)
	}
	await(t, waitTimeout, "all is well", func() error {
		if r := s.run("status", "--check"); r.code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	demandFilled(t, s.dial("vms/prod/a"), 0, 1)
}
