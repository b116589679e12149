//go:build medium || long

package mirror_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/faultlink"
)

// TestLinkNumbers measures how much of a slow line carries new bytes: with a first sync, and when
// several directories catch up at once, from a source of today's version and from a released one. It
// runs only when TIDEMARK_NUMBERS is set:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run TestLinkNumbers -timeout 1h -v ./e2e/mirror
func TestLinkNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	old := harness.PreviousProgram(t)
	for _, line := range []faultlink.Speed{
		{Rate: 256 * faultlink.Kbit, RoundTrip: time.Second},
		{Rate: 512 * faultlink.Kbit, RoundTrip: 100 * time.Millisecond},
		{Rate: faultlink.Mbit, RoundTrip: 100 * time.Millisecond},
		{Rate: 2 * faultlink.Mbit, RoundTrip: 100 * time.Millisecond},
		{Rate: 10 * faultlink.Mbit, RoundTrip: 100 * time.Millisecond},
	} {
		for source, binary := range map[string]string{"today's": "", "a released": old} {
			t.Run(fmt.Sprintf("%d kbit/s, %s, from %s source", line.Rate/faultlink.Kbit, line.RoundTrip, source), func(t *testing.T) {
				t.Parallel()
				measureLink(t, line, binary)
			})
		}
	}
}

func measureLink(t *testing.T, line faultlink.Speed, binary string) {
	t.Helper()
	const directories, seconds = 8, 100 // of the line, for each measurement
	bytes := line.Rate * seconds
	east, west, link := slowPairOf(t, binary)
	dir := func(i int) string { return fmt.Sprintf("vms/d%d", i) }
	measure := func(what string, of int) {
		link.SetSpeed(line)
		_, before := link.Carried()
		began := time.Now()
		err := poll(4*seconds*time.Second, func() error {
			var all error
			for i := range of {
				all = errors.Join(all, level(east, west, dir(i)))
			}
			return all
		})
		_, after := link.Carried()
		link.SetSpeed(faultlink.Speed{})
		if err != nil {
			t.Logf("%s: not within four times the time that the line needs: %v", what, err)
			return
		}
		took := time.Since(began)
		t.Logf("%s: %.0f %% of the line's time and %.0f %% of its bytes were for new bytes", what,
			100*seconds/took.Seconds(), 100*float64(bytes)/float64(after-before))
	}
	east.CreateImage(dir(0)+"/disk", "256MiB")
	for at := 0; at < bytes; at += 1 << 20 {
		east.Put(dir(0)+"/disk", uint64(at), harness.Fresh(t, min(1<<20, bytes-at)))
	}
	west.Must("mirror", "add", dir(0))
	measure("first sync", 1)

	for i := range directories {
		if i > 0 {
			east.CreateImage(dir(i)+"/disk", "256MiB")
			west.Must("mirror", "add", dir(i))
		}
		harness.AwaitLevel(t, east, west, dir(i))
	}
	west.Terminate()
	for i := range directories {
		for at, each := 0, bytes/directories; at < each; at += 1 << 20 {
			east.Put(dir(i)+"/disk", uint64(at), harness.Fresh(t, min(1<<20, each-at)))
		}
	}
	link.SetSpeed(line)
	west.Start()
	measure("catching up", directories)
}

// level returns an error while a follower lacks something.
func level(source, follower *harness.Site, dir string) error {
	there, err := source.MirrorNow(dir)
	if err != nil {
		return err
	}
	here, err := follower.MirrorNow(dir)
	if err != nil {
		return err
	}
	return harness.Unless(here.Position == there.Position && here.State == "replaying", "%s is %s at %v of %v", dir, here.State, here.Position, there.Position)
}

// poll calls ok every second until it returns nil, or a time is over.
func poll(limit time.Duration, ok func() error) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for began := time.Now(); ; <-tick.C {
		if err := ok(); err == nil || time.Since(began) > limit {
			return err
		}
	}
}
