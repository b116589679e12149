package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

// slowPair starts two sites that are peers; west reaches east only over a line, which is fast
// until it becomes another.
func slowPair(t *testing.T) (east, west *site, line *faultlink.Link) {
	t.Helper()
	return slowPairOf(t, "")
}

// slowPairOf is slowPair where east runs a program of its own.
func slowPairOf(t *testing.T, binary string) (east, west *site, line *faultlink.Link) {
	t.Helper()
	east, west = newSite(t, "east"), newSite(t, "west")
	east.binary = binary
	line, err := faultlink.Listen(east.nats, faultlink.Speed{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	east.flags = []string{"--advertise", line.URL()}
	east.launch()
	west.launch()
	east.awaitReady(t)
	west.awaitReady(t)
	peers(t, "vms", east, west)
	return east, west, line
}

// fresh returns bytes that no compression makes fewer.
func fresh(t testing.TB, n int) []byte {
	data := make([]byte, n)
	seed := [32]byte{byte(n)}
	for i := range seed {
		seed[i] = byte(seeded.Rand(t).Uint32())
	}
	_, _ = rand.NewChaCha8(seed).Read(data) // never fails
	return data
}

// TestManyDirectoriesShareASlowLink: many directories catch up over one slow link, with few connections and almost no
// repeated bytes. Removing one of them in the middle interrupts no other.
func TestManyDirectoriesShareASlowLink(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const directories, backlog = 16, 512 << 10 // each in one message, which has a sixteenth of the link
	east, west, line := slowPair(t)
	dir := func(i int) string { return fmt.Sprintf("vms/d%02d", i) }
	follow := func(i int) {
		east.createImage(dir(i)+"/disk", "1MiB")
		west.must("mirror", "add", dir(i))
		awaitLevel(t, east, west, dir(i))
	}
	follow(0)
	one, _ := line.Connections()
	for i := 1; i <= directories; i++ {
		follow(i)
	}
	if all, _ := line.Connections(); all > one {
		t.Errorf("%d connections for one directory, %d for %d", one, all, directories+1)
	}

	west.terminate()
	for i := range directories + 1 {
		east.put(dir(i)+"/disk", 0, fresh(t, backlog))
	}
	line.SetSpeed(faultlink.Speed{Rate: 2 * faultlink.Mbit, RoundTrip: 50 * time.Millisecond})
	_, before := line.Carried()
	carried := func() int64 { _, now := line.Carried(); return now - before }
	began := time.Now()
	west.start()
	await(t, waitTimeout, "a part of it arrives", func() error {
		return unless(carried() > directories*backlog/8, "%d bytes came", carried())
	})
	west.must("mirror", "remove", dir(directories)) // while it is on its way
	for i := range directories {
		awaitLevel(t, east, west, dir(i))
	}
	of := carried() - backlog // what came of the removed one was new as well
	t.Logf("%d KiB in %s, %d KiB on the link", directories*backlog>>10, seconds(began), carried()>>10)
	if of*85/100 > directories*backlog {
		t.Errorf("%d bytes came over the link for %d that are new", of, directories*backlog)
	}
	sameContent(t, east, west, dir(0)+"/disk", dir(directories-1)+"/disk")
}

// TestFirstSyncOverTheSlowestLink: at 256 kbit/s with a second of round trip a first sync ends,
// and sends hardly anything twice.
func TestFirstSyncOverTheSlowestLink(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const size = 1 << 20
	east, west, line := slowPair(t)
	east.createImage("vms/prod/disk", "8MiB")
	east.put("vms/prod/disk", 0, fresh(t, size))
	line.SetSpeed(faultlink.Speed{Rate: 256 * faultlink.Kbit, RoundTrip: time.Second})
	_, before := line.Carried()
	began := time.Now()
	west.must("mirror", "add", "vms/prod")
	awaitLevel(t, east, west, "vms/prod")
	_, after := line.Carried()
	t.Logf("%d KiB in %s, %d KiB on the link", size>>10, seconds(began), (after-before)>>10)
	if (after-before)*80/100 > size {
		t.Errorf("%d bytes came over the link for %d", after-before, size)
	}
	sameContent(t, east, west, "vms/prod/disk")
}
