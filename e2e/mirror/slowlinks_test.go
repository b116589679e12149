//go:build medium || long

package mirror_test

import (
	"fmt"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// slowPair starts two sites that are peers; west reaches east only over a line, which is fast
// until it becomes another.
func slowPair(t *testing.T) (east, west *harness.Site, line *faultlink.Link) {
	t.Helper()
	return slowPairOf(t, "")
}

// slowPairOf is slowPair where east runs a program of its own.
func slowPairOf(t *testing.T, binary string) (east, west *harness.Site, line *faultlink.Link) {
	t.Helper()
	return slowPairOfBoth(t, binary, "")
}

// slowPairOfBoth is slowPair with a program for each site.
func slowPairOfBoth(t *testing.T, eastBinary, westBinary string) (east, west *harness.Site, line *faultlink.Link) {
	t.Helper()
	east, west = harness.NewSite(t, "east"), harness.NewSite(t, "west")
	east.Binary, west.Binary = eastBinary, westBinary
	line, err := faultlink.Listen(east.NATS, faultlink.Speed{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	east.Flags = []string{"--advertise", line.URL()}
	east.Launch()
	west.Launch()
	east.AwaitReady(t)
	west.AwaitReady(t)
	harness.Peers(t, "vms", east, west)
	return east, west, line
}

// TestManyDirectoriesShareASlowLink: many directories catch up over one slow link, with few connections and almost no
// repeated bytes. Removing one of them in the middle interrupts no other.
func TestManyDirectoriesShareASlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const directories, backlog = 16, 512 << 10 // each in one message, which has a sixteenth of the link
	east, west, line := slowPair(t)
	dir := func(i int) string { return fmt.Sprintf("vms/d%02d", i) }
	follow := func(i int) {
		east.CreateImage(dir(i)+"/disk", "1MiB")
		west.Must("mirror", "add", dir(i))
		harness.AwaitLevel(t, east, west, dir(i))
	}
	follow(0)
	one, _ := line.Connections()
	for i := 1; i <= directories; i++ {
		follow(i)
	}
	if all, _ := line.Connections(); all > one {
		t.Errorf("%d connections for one directory, %d for %d", one, all, directories+1)
	}

	west.Terminate()
	for i := range directories + 1 {
		east.Put(dir(i)+"/disk", 0, harness.Fresh(t, backlog))
	}
	line.SetSpeed(faultlink.Speed{Rate: 2 * faultlink.Mbit, RoundTrip: 50 * time.Millisecond})
	_, before := line.Carried()
	carried := func() int64 { _, now := line.Carried(); return now - before }
	began := time.Now()
	west.Start()
	harness.Await(t, harness.WaitTimeout, "a part of it arrives", func() error {
		return harness.Unless(carried() > directories*backlog/8, "%d bytes came", carried())
	})
	west.Must("mirror", "remove", dir(directories)) // while it is on its way
	for i := range directories {
		harness.AwaitLevel(t, east, west, dir(i))
	}
	of := carried() - backlog // what came of the removed one was new as well
	t.Logf("%d KiB in %s, %d KiB on the link", directories*backlog>>10, harness.Seconds(began), carried()>>10)
	if of*85/100 > directories*backlog {
		t.Errorf("%d bytes came over the link for %d that are new", of, directories*backlog)
	}
	harness.SameContent(t, east, west, dir(0)+"/disk", dir(directories-1)+"/disk")
}

// TestFirstSyncOverTheSlowestLink: at 256 kbit/s with a second of round trip a first sync ends,
// and sends hardly anything twice.
func TestFirstSyncOverTheSlowestLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const size = 1 << 20
	east, west, line := slowPair(t)
	east.CreateImage("vms/prod/disk", "8MiB")
	east.Put("vms/prod/disk", 0, harness.Fresh(t, size))
	line.SetSpeed(faultlink.Speed{Rate: 256 * faultlink.Kbit, RoundTrip: time.Second})
	_, before := line.Carried()
	began := time.Now()
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	_, after := line.Carried()
	t.Logf("%d KiB in %s, %d KiB on the link", size>>10, harness.Seconds(began), (after-before)>>10)
	if (after-before)*80/100 > size {
		t.Errorf("%d bytes came over the link for %d", after-before, size)
	}
	harness.SameContent(t, east, west, "vms/prod/disk")
}
