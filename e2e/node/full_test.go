//go:build medium || long

package node_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/services/journal"
)

const (
	fullJournal = "96MiB"
	fullBound   = 75 * time.Second // for a request, which is never blocked for ever
)

// soonFull lets writers wait for longer than a checkpoint takes to make space, and than a lagging follower is spared.
func soonFull(to *journal.Timeouts) { to.Full, to.LagGrace = 8*time.Second, time.Second }

// fillJournal writes until the server answers with an error, and returns the error. It
// fails the test if a write takes longer than the bound.
func fillJournal(t *testing.T, conn *nbdclient.Conn) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	data := make([]byte, 1<<20)
	for n := range 512 {
		data[0] = byte(n)
		began := time.Now()
		err := conn.WriteAt(ctx, data, uint64(n%8)<<20, false)
		if took := time.Since(began); took > fullBound {
			t.Errorf("a write to a full journal took %s", took)
		}
		if err != nil {
			t.Logf("refused after %d MiB: %v", n, err)
			return err
		}
	}
	t.Fatal("512 MiB went into a journal of " + fullJournal)
	return nil
}

// fullPair returns two sites of which the follower is dead and the owner's journal full.
// The directory served reads while it was full, and says what is wrong.
func fullPair(t *testing.T) (east, west *harness.Site, reader *nbdclient.Conn) {
	t.Helper()
	east, west = harness.Pair(t, "--journal-max-bytes", fullJournal, "--journal-lag-bytes", "never")
	east.CreateImage("vms/prod/a", "8MiB")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	west.Kill()
	writer := east.Dial("vms/prod/a")
	reader = east.Dial("vms/prod/a")
	refused := make(chan error, 1)
	go func() { refused <- fillJournal(t, writer) }()
	harness.Await(t, harness.WaitTimeout, "the status says that the journal is full", func() error {
		r := east.Run("status")
		return harness.Unless(harness.Contains(r.Stdout, "full"), "%s", r)
	})
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	if err := reader.ReadAt(ctx, make([]byte, 4096), 0); err != nil {
		t.Errorf("read while the journal is full: %v", err)
	}
	if err := <-refused; !errors.Is(err, wire.ENOSPC) {
		t.Errorf("a full journal is told as %v, want ENOSPC", err)
	}
	harness.Await(t, harness.WaitTimeout, "the image can be read after a write was refused", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
		defer cancel()
		conn := east.Dial("vms/prod/a")
		defer harness.HangUp(conn)
		return conn.ReadAt(ctx, make([]byte, 4096), 0)
	})
	return east, west, reader
}

// fillToTheBrim goes on with small writes, so that there is no room for a tag either.
func fillToTheBrim(t *testing.T, s *harness.Site) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	const tries, shortest = 50, time.Second
	refusedAtOnce := 0
	for range tries {
		conn := s.Dial("vms/prod/a")
		var began time.Time
		for n := 0; ; n++ {
			began = time.Now()
			err := conn.WriteAt(ctx, make([]byte, 512), uint64(n%8192)*512, false)
			if err == nil {
				continue
			}
			t.Logf("%d small writes, then after %s: %v", n, harness.Seconds(began), err)
			if n == 0 && errors.Is(err, wire.ENOSPC) {
				refusedAtOnce++
			}
			break
		}
		if time.Since(began) > shortest { // it waited for room in vain
			return
		}
	}
	// The large writes may already have filled the space exactly. Then no write waits again.
	if refusedAtOnce < tries {
		t.Error("the journal does not get full")
	}
}

// demandWritable waits until an image takes writes again.
func demandWritable(t *testing.T, s *harness.Site, image string) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, image+" takes writes", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), fullBound)
		defer cancel()
		conn, err := nbdclient.Dial(ctx, "unix", s.Socket, image)
		if err != nil {
			return err
		}
		defer harness.HangUp(conn)
		return conn.WriteAt(ctx, make([]byte, 4096), 0, true)
	})
}

// TestBrimfulJournal fills a journal to the last byte: there is no room for the claim of
// another tag. A restart, and the return of the follower, must still mend it.
func TestBrimfulJournal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, soonFull)
	east, west, _ := fullPair(t)
	fillToTheBrim(t, east)
	east.Kill()
	east.Start()
	west.Start()
	demandWritable(t, east, "vms/prod/a")
	harness.AwaitLevel(t, east, west, "vms/prod")
	harness.SameContent(t, east, west, "vms/prod/a")
}

// TestImageLargerThanItsJournal writes an image of three times the limit of its journal from end to end, without a
// follower and with one that keeps up. The journal is trimmed meanwhile, and every byte is there.
func TestImageLargerThanItsJournal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for name, followed := range map[string]bool{"alone": false, "followed": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.Pair(t, "--journal-max-bytes", fullJournal)
			east.CreateImage("vms/prod/a", fmt.Sprint(longMiB<<20))
			if followed {
				west.Must("mirror", "add", "vms/prod")
				harness.AwaitLevel(t, east, west, "vms/prod")
			}
			want := writeLong(t, east, "vms/prod/a")
			if got := east.Digest("vms/prod/a"); got != want {
				t.Error("the image does not hold what was written")
			}
			if !followed {
				return
			}
			harness.AwaitLevel(t, east, west, "vms/prod")
			if got := west.Digest("vms/prod/a"); got != want {
				t.Error("the follower's image does not hold what was written")
			}
		})
	}
}

// longMiB is three times the bound of the journal.
const longMiB = 3 * 96

// writeLong writes an image of longMiB from end to end, flushes now and then, and returns
// the digest of what it wrote.
func writeLong(t *testing.T, s *harness.Site, image string) [sha256.Size]byte {
	t.Helper()
	conn := s.Dial(image)
	defer harness.HangUp(conn)
	ctx, cancel := context.WithTimeout(t.Context(), 3*harness.WaitTimeout)
	defer cancel()
	noise := rand.NewChaCha8([32]byte{1})
	digest, data := sha256.New(), make([]byte, 1<<20)
	for n := range uint64(longMiB) {
		_, _ = noise.Read(data) // never fails
		digest.Write(data)      // never fails
		if err := conn.WriteAt(ctx, data, n<<20, n%64 == 63); err != nil {
			t.Fatalf("after %d MiB: %v", n, err)
		}
	}
	return [sha256.Size]byte(digest.Sum(nil))
}

// TestSmallJournal uses the smallest bounds that serve takes: they must work, or be
// refused.
func TestSmallJournal(t *testing.T) {
	t.Parallel()
	for _, bound := range []string{"1MiB", "8MiB", "32MiB"} {
		t.Run(bound, func(t *testing.T) {
			t.Parallel()
			s := harness.NewSite(t, "east", "--journal-max-bytes", bound)
			p := s.Launch()
			select {
			case <-p.Ended:
				if harness.CodeOf(t, p.Err) != 2 {
					t.Errorf("a bound of %s: %v, want exit code 2\n%s", bound, p.Err, p.LastWords())
				}
				return
			case line := <-p.Out.Found:
				p.Out.Found <- line
			}
			s.CreateImage("vms/a", "8MiB")
			conn := s.Dial("vms/a")
			ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
			defer cancel()
			for n := range 48 {
				if err := conn.WriteAt(ctx, make([]byte, 1<<20), uint64(n%8)<<20, false); err != nil {
					t.Fatalf("a journal of %s that nobody else needs is full after %d MiB: %v", bound, n, err)
				}
			}
		})
	}
}
