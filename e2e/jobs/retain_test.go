//go:build medium || long

package jobs_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// retained returns the points that a site retains of a directory.
func retained(s *harness.Site, dir string) []api.RetainedPoint {
	s.T.Helper()
	return harness.Query[[]api.RetainedPoint](s, "mirror", "retained", dir)
}

// demandPast demands what a clone of a directory at a moment has.
func demandPast(s *harness.Site, dir, at string, want harness.Catalogue) {
	s.T.Helper()
	clone := dir + "-past"
	s.Must("clone", dir, "--at", at, clone)
	s.DemandCatalogue(clone, want)
	s.MustUnused("dir", "remove", clone, "--force")
	harness.Await(s.T, harness.WaitTimeout, "the clone is gone", func() error { return harness.Unless(s.Run("dir", "info", clone).Code == 3, "it is still there") })
}

// TestAttackerAtThePrimary plays through what docs/operate/security.md says.
// The attacker has every key of east, and so also the one
// with which east is west's peer.
func TestAttackerAtThePrimary(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const dir, disk, logs = "vms/db", "vms/db/disk", "vms/db/logs"
	cert, key := harness.Certify(t)
	east, west := harness.GuardedSite(t, "east", cert, key), harness.GuardedSite(t, "west", cert, key)
	harness.Peers(t, "vms", east, west)
	east.CreateImage(disk, "4MiB")
	east.Put(disk, 0, harness.Filled(1, 2<<20))
	east.Must("snap", "create", disk+"@monday")
	east.Put(disk, 1<<20, harness.Filled(2, 2<<20))
	west.Retain(east, dir, "7d")
	evening, inTheEvening := harness.ExactlyNow(), harness.CatalogueOf(east, dir)

	east.CreateImage(logs, "1MiB")
	east.Put(logs, 0, harness.Filled(3, 1<<20))
	east.Must("snap", "create", dir+"@nightly")
	east.Must("mark", dir, "night")
	atNight := harness.CatalogueOf(east, dir)

	east.Put(disk, 0, harness.Filled(0xee, 4<<20))
	east.Put(logs, 0, harness.Filled(0xee, 1<<20))
	east.Must("mark", dir, "night", "--remove")
	for _, snapshot := range []string{disk + "@monday", disk + "@nightly", logs + "@nightly"} {
		east.Must("snap", "remove", snapshot)
	}
	east.MustUnused("image", "remove", disk)
	east.MustUnused("image", "remove", logs)
	east.Must("mirror", "set", dir, "--retain", "off")
	harness.AwaitLevel(t, east, west, dir)
	west.DemandCatalogue(dir, harness.Catalogue{})
	before := retained(west, dir)
	demandPeerIsRefused(t, east, west, dir, before[0])
	// A removal ends the feeds just as a move to another node does. West asks for new ones, and by then its grant is gone.
	west.Revoked = []string{string(east.DirectoryID(dir))}
	east.Must("dir", "remove", dir)
	harness.Await(t, harness.WaitTimeout, "west knows of the removal", func() error {
		m := west.Mirror(dir)
		return harness.Unless(m.Ended != nil, "%+v", m)
	})
	east.Must("mirror", "peer", "remove", "vms", "west")

	demandPast(west, dir, "night", atNight)
	demandPast(west, dir, evening, inTheEvening)
	var removed []string
	for _, p := range retained(west, dir) {
		removed = append(removed, p.LastWith...)
	}
	if slices.Sort(removed); !slices.Equal(removed, []string{"disk", "disk@monday", "disk@nightly", "logs", "logs@nightly"}) {
		t.Errorf("the list names as removed: %q", removed)
	}
}

// demandPeerIsRefused sends west, with east's key as its peer, the requests that could end or use its retention.
func demandPeerIsRefused(t *testing.T, east, west *harness.Site, dir string, p api.RetainedPoint) {
	t.Helper()
	key := east.KeyAt(west)
	refusals := make(chan error, 16)
	nc, err := nats.Connect(west.URL(), append(key.Options(), nats.RootCAs(west.CA),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { refusals <- err }))...)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	name, _ := events.ParseDirectory(dir)
	d, err := api.SharedResolve.At(name.Pool).Call(ctx, api.ToSite(nc), name)
	if err != nil {
		t.Fatalf("east's key is not that of a peer: %v", err)
	}
	for _, subject := range []string{
		api.MirrorSet.Subject(), api.MirrorRemove.Subject(), api.MirrorResync.Subject(), api.MirrorPromote.Subject(), api.DirectoryClone.Subject(), api.VaultClone.At(p.Node).Subject(),
		(&events.DirectoryConfigured{Pool: name.Pool, Directory: d.ID}).Subject(),
	} {
		if err := nc.Publish(subject, nil); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-refusals:
			if !harness.Contains(err.Error(), subject) {
				t.Errorf("%s: %v", subject, err)
			}
		case <-ctx.Done():
			t.Fatalf("a peer may send %s", subject)
		}
	}
}

// The vault follows a restore and a kill without a second copy. A resync and a promotion leave its points.
func TestRetainedPointsOutlastTheCopy(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := harness.Pair(t)
	east.CreateImage(disk, "64MiB")
	east.Put(disk, 0, harness.Filled(1, 1<<20))
	east.Must("mark", dir, "old")
	west.Retain(east, dir, "7d")
	states := map[string]harness.Catalogue{"old": harness.CatalogueOf(east, dir)}
	mark := func(name string) {
		east.Must("mark", dir, name)
		states[name] = harness.CatalogueOf(east, dir)
		harness.AwaitLevel(t, east, west, dir)
		retained(west, dir)
	}
	east.Put(disk, 4096, harness.Filled(2, 1<<20))
	mark("base")
	for n := range 12 { // more than the journal keeps by itself
		east.Put(disk, uint64(n)<<22, harness.Filled(3, 4<<20))
	}
	west.Kill()
	west.Start()
	east.MustUnused("restore", dir, "--at", "base")
	east.Put(disk, 8192, harness.Filled(4, 4096))
	mark("restored")
	if points := retained(west, dir); harness.HasVault(2)(points) {
		t.Errorf("a kill or a restore costs a second vault: %+v", points)
	}
	for name := range states {
		east.Must("mark", dir, name, "--remove")
	}
	harness.AwaitLevel(t, east, west, dir)
	west.Must("mirror", "pause", dir)
	east.Put(disk, 0, harness.Filled(5, 1<<20))
	west.Must("mirror", "resync", dir)
	west.Must("mirror", "resume", dir)
	west.AwaitRetained(dir, "a vault for the resynced copy", harness.HasVault(2))
	mark("resynced")
	east.Must("mark", dir, "resynced", "--remove")
	east.Must("mirror", "demote", dir)
	west.Promote(dir)
	west.Put(disk, 0, harness.Filled(6, 1<<20))
	for name, want := range states {
		demandPast(west, dir, name, want)
	}

	west.Must("mirror", "set", dir, "--retain", "1s")
	west.AwaitRetained(dir, "all points expire at a primary", func(points []api.RetainedPoint) bool { return len(points) == 0 })
	harness.Await(t, harness.WaitTimeout, "their files are gone", func() error {
		left, _ := filepath.Glob(filepath.Join(west.Data(), "replicas", "*.vault-*"))
		return harness.Unless(len(left) == 0, "%q", left)
	})
}

// A peer can have a foreign message stored in the replica's journal, which ends that copy for good.
func TestRetainedPointsOutlastTheJournal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := harness.Pair(t)
	east.CreateImage(disk, "1MiB")
	east.Put(disk, 0, harness.Filled(1, 1<<20))
	west.Retain(east, dir, "7d")
	then, want := harness.ExactlyNow(), harness.CatalogueOf(east, dir)
	nc, err := nats.Connect(west.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := nc.Request(events.EntriesSubject(west.Name, west.DirectoryID(dir)), []byte("{}"), harness.WaitTimeout); err != nil {
		t.Fatal(err)
	}
	east.Put(disk, 0, harness.Filled(0xee, 1<<20))
	west.AwaitState(dir, "error")
	demandPast(west, dir, then, want)
	west.Terminate()
	west.Start()
	demandPast(west, dir, then, want)
}

// The settings are written again, without the retention.
func TestRetainedPointsOutlastTheSetting(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := harness.Pair(t)
	east.CreateImage(disk, "1MiB")
	east.Put(disk, 0, harness.Filled(1, 1<<20))
	east.Must("mark", dir, "night")
	west.Retain(east, dir, "7d")
	want := harness.CatalogueOf(east, dir)
	east.Must("mark", dir, "night", "--remove")
	east.Put(disk, 0, harness.Filled(0xee, 1<<20))
	harness.AwaitLevel(t, east, west, dir)
	b, err := bus.Connect(bus.Config{Name: "settings", URL: west.URL(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := b.Publish(t.Context(), events.StreamDirectories, &events.DirectoryConfigured{Pool: "vms", Directory: west.DirectoryID(dir)}); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, harness.WaitTimeout, "the setting is gone", func() error {
		return harness.Unless(harness.Query[api.Directory](west, "dir", "info", dir).Retain == 0, "it is there")
	})
	demandPast(west, dir, "night", want)
}
