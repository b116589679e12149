package mirror_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
)

// control is a way in which an operator ends a replica's following, and has it go on.
type control struct {
	name      string
	stop, run func(t *testing.T, east, west *harness.Site)
}

func controls() []control {
	stopSite := func(_ *testing.T, _, west *harness.Site) { west.Terminate() }
	startSite := func(_ *testing.T, _, west *harness.Site) { west.Start() }
	token := func(t *testing.T, east, west *harness.Site) {
		west.Must("mirror", "peer", "remove", "vms", "east") // west still knows it
		harness.Peers(t, "vms", east, west)
	}
	return []control{
		{"site", stopSite, startSite},
		{"site, killed", func(_ *testing.T, _, west *harness.Site) { west.Kill() }, startSite},
		{"primary's site", func(_ *testing.T, east, _ *harness.Site) { east.Terminate() }, func(_ *testing.T, east, _ *harness.Site) { east.Start() }},
		{"peer", func(_ *testing.T, east, _ *harness.Site) { east.Must("mirror", "peer", "remove", "vms", "west") }, token},
		{
			"pool", func(_ *testing.T, east, _ *harness.Site) { east.Must("mirror", "disable", "vms") },
			func(_ *testing.T, east, _ *harness.Site) { east.Must("mirror", "enable", "vms") },
		},
		{
			"directory", func(_ *testing.T, _, west *harness.Site) { west.Must("mirror", "remove", "vms/prod") },
			func(_ *testing.T, _, west *harness.Site) { west.AddAgain("vms/prod") },
		},
	}
}

// TestControlMatrix ends the following in every way that there is and lets it go on, and one in
// the middle of each other one; what was written meanwhile arrives.
func TestControlMatrix(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/prod/a", "8MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	l := harness.NewLoad(t, 8<<20, "vms/prod/a")
	follows := func(what string) {
		t.Helper()
		harness.AwaitLevel(t, east, west, "vms/prod")
		if err := l.CheckImages(west).Complete(); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	write := func() {
		w := l.Start(east)
		w.AwaitWrites(20)
		w.End()
	}
	for i, outer := range controls() {
		outer.stop(t, east, west)
		if outer.name != "primary's site" {
			write()
		}
		outer.run(t, east, west)
		follows(outer.name)
		for j, inner := range controls() {
			if sitetest.RaceDetector && (i+j)%2 == 0 || !reaches(outer, inner) { // half of them under the race detector
				continue
			}
			inner.stop(t, east, west)
			outer.stop(t, east, west)
			outer.run(t, east, west)
			inner.run(t, east, west)
			write()
			follows(outer.name + " within " + inner.name)
		}
	}
}

// reaches reports whether a control can be worked while another one has stopped something: a
// command needs the site that it is said at, a token both.
func reaches(outer, stopped control) bool {
	if outer.name == stopped.name || strings.HasPrefix(outer.name, "site") && strings.HasPrefix(stopped.name, "site") {
		return false
	}
	switch stopped.name {
	case "site", "site, killed":
		return outer.name == "pool" || outer.name == "primary's site"
	case "primary's site":
		return outer.name == "directory" || strings.HasPrefix(outer.name, "site")
	case "peer": // the other site has none any more, either
		return outer.name != "directory"
	}
	return true
}

// TestRemovedReplicaLeavesNothing removes a replica: its journal and its files are gone at its site, and the primary no
// longer waits for it.
func TestRemovedReplicaLeavesNothing(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/prod/a", "8MiB", "--object-size", "1MiB")
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 8<<20, "vms/prod/a")
	w := l.Start(east)
	w.AwaitWrites(100)
	w.End()
	harness.AwaitLevel(t, east, west, "vms/prod")
	if left := leftovers(west); len(left) == 0 {
		t.Fatal("nothing is found of a replica that is there")
	}
	west.Must("mirror", "remove", "vms/prod")
	harness.Await(t, harness.WaitTimeout, "everything is gone", func() error {
		left := leftovers(west)
		return harness.Unless(len(left) == 0, "at west: %v", left)
	})
	harness.Await(t, harness.WaitTimeout, "east knows", func() error {
		status := harness.Query[struct {
			Clients []struct {
				ID string `json:"id"`
			} `json:"clients"`
		}](east, "journal", "status", "vms/prod")
		for _, c := range status.Clients {
			if strings.HasPrefix(c.ID, "west") {
				return fmt.Errorf("it waits for %s", c.ID)
			}
		}
		return nil
	})
}

// leftovers names the journals and the files of images at a site.
func leftovers(s *harness.Site) (names []string) {
	s.T.Helper()
	streams := s.JetStream().StreamNames(s.T.Context())
	for name := range streams.Name() {
		if strings.HasPrefix(name, "JOURNAL_") {
			names = append(names, name)
		}
	}
	if err := streams.Err(); err != nil {
		s.T.Fatal(err)
	}
	err := filepath.WalkDir(filepath.Join(s.Data(), "replicas"), func(name string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() && e.Name() != ".node.id" { // which tells the folder from a mount point
			names = append(names, name)
		}
		if os.IsNotExist(err) {
			return nil
		}
		return err
	})
	if err != nil {
		s.T.Fatal(err)
	}
	return names
}

// TestDeadLinkHoldsNothingUp asks for what ends a following, and a first sync, over a link that
// has gone silent: each is done in bounded time.
func TestDeadLinkHoldsNothingUp(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const bound, megabytes = 15 * time.Second, 32
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	wire := harness.NewLink(t, east.NATS, 2<<20)
	east.Flags = []string{"--advertise", wire.URL()}
	east.Start()
	west.Start()
	east.CreateImage("vms/prod/a", fmt.Sprintf("%dMiB", megabytes), "--object-size", "1MiB")
	fillImage(t, east, "vms/prod/a")
	harness.Peers(t, "vms", east, west)
	timed := func(what string, act func()) {
		t.Helper()
		began := time.Now()
		act()
		sitetest.Prompt(t, what, began, bound)
	}
	west.Must("mirror", "add", "vms/prod")
	awaitCopied(t, west, 4)
	wire.Stall()
	timed("stop in a first sync", west.Terminate)
	timed("start without a source", func() { west.Start() })
	timed("remove in a first sync", func() { west.Must("mirror", "remove", "vms/prod") })
	wire.Heal()
	wire.SetRate(0)
	west.AddAgain("vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	wire.Stall()
	timed("stop while following", west.Terminate)
	timed("start while following", func() { west.Start() })
	timed("promote", func() { west.Must("mirror", "promote", "--force", "vms/prod") })
}

// TestLimitIsLive changes what a first sync may fetch while it goes on: the link carries no more
// than the limit soon after, and as much as it can soon after that.
func TestLimitIsLive(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const slow, fast, limit, megabytes = 4 << 20, 8 << 20, 1 << 20, 96
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	wire := harness.NewLink(t, east.NATS, slow)
	east.Flags = []string{"--advertise", wire.URL()}
	east.Start()
	west.Start()
	east.CreateImage("vms/prod/a", fmt.Sprintf("%dMiB", megabytes), "--object-size", "1MiB")
	fillImage(t, east, "vms/prod/a")
	harness.Peers(t, "vms", east, west)
	west.Must("mirror", "add", "vms/prod")
	awaitCopied(t, west, 2)
	west.Must("mirror", "set", "vms/prod", "--limit", "1MiB")
	harness.Await(t, harness.WaitTimeout, "the limit holds", func() error {
		now := rateNow(wire)
		return harness.Unless(now < 2*limit, "%.1f MB/s", now/1e6)
	})
	if west.Mirror("vms/prod").State == "replaying" {
		t.Fatal("the first sync ended before the limit was seen: slow the link down")
	}
	wire.SetRate(fast)
	west.Must("mirror", "set", "vms/prod", "--limit", "0")
	harness.Await(t, harness.WaitTimeout, "the limit is gone", func() error {
		now := rateNow(wire)
		return harness.Unless(now > 3*limit, "%.1f MB/s", now/1e6)
	})
	wire.SetRate(0)
	harness.AwaitLevel(t, east, west, "vms/prod")
	harness.SameContent(t, east, west, "vms/prod/a")
}

// rateNow is how many bytes a second a link carries during a second.
func rateNow(l *harness.Link) float64 {
	before, began := l.TotalBytes(), time.Now()
	<-time.After(time.Second)
	return float64(l.TotalBytes()-before) / time.Since(began).Seconds()
}
