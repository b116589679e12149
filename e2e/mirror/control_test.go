//go:build medium || long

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
	"tidemark/internal/harness/sitetest/tier"
)

// TestRemovedReplicaLeavesNothing removes a replica: its journal and its files are gone at its site, and the primary no
// longer waits for it.
func TestRemovedReplicaLeavesNothing(t *testing.T) {
	tier.Long(t)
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
	tier.Long(t)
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
