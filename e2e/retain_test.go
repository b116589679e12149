package e2e_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// retained returns the points that a site retains of a directory.
func (s *site) retained(dir string) []api.RetainedPoint {
	s.t.Helper()
	return query[[]api.RetainedPoint](s, "mirror", "retained", dir)
}

// awaitRetained waits until the retained points of a directory are as wanted.
func (s *site) awaitRetained(dir, what string, ok func([]api.RetainedPoint) bool) (points []api.RetainedPoint) {
	s.t.Helper()
	await(s.t, waitTimeout, what, func() (err error) {
		if points, err = try[[]api.RetainedPoint](s, "mirror", "retained", dir); err != nil {
			return err
		}
		return unless(ok(points), "%+v", points)
	})
	return points
}

// retain lets a site follow a directory, and waits for the first point of a retention.
func (s *site) retain(primary *site, dir, age string) {
	s.t.Helper()
	s.must("mirror", "add", dir)
	awaitLevel(s.t, primary, s, dir)
	s.must("mirror", "set", dir, "--retain", age)
	s.awaitRetained(dir, "the first point", hasVault(1))
}

func hasVault(number uint32) func([]api.RetainedPoint) bool {
	return func(points []api.RetainedPoint) bool {
		return slices.ContainsFunc(points, func(p api.RetainedPoint) bool { return p.Number == number })
	}
}

// demandPast demands what a clone of a directory at a moment has.
func (s *site) demandPast(dir, at string, want catalogue) {
	s.t.Helper()
	clone := dir + "-past"
	s.must("clone", dir, "--at", at, clone)
	s.demandCatalogue(clone, want)
	s.mustUnused("dir", "remove", clone, "--force")
	await(s.t, waitTimeout, "the clone is gone", func() error { return unless(s.run("dir", "info", clone).code == 3, "it is still there") })
}

func exactlyNow() string { return time.Now().UTC().Format(time.RFC3339Nano) }

// TestAttackerAtThePrimary plays through what docs/operate/security.md says.
// The attacker has every key of east, and so also the one
// with which east is west's peer.
func TestAttackerAtThePrimary(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	const dir, disk, logs = "vms/db", "vms/db/disk", "vms/db/logs"
	cert, key := certify(t)
	east, west := guardedSite(t, "east", cert, key), guardedSite(t, "west", cert, key)
	peers(t, "vms", east, west)
	east.createImage(disk, "4MiB")
	east.put(disk, 0, filled(1, 2<<20))
	east.must("snap", "create", disk+"@monday")
	east.put(disk, 1<<20, filled(2, 2<<20))
	west.retain(east, dir, "7d")
	evening, inTheEvening := exactlyNow(), catalogueOf(east, dir)

	east.createImage(logs, "1MiB")
	east.put(logs, 0, filled(3, 1<<20))
	east.must("snap", "create", dir+"@nightly")
	east.must("mark", dir, "night")
	atNight := catalogueOf(east, dir)

	east.put(disk, 0, filled(0xee, 4<<20))
	east.put(logs, 0, filled(0xee, 1<<20))
	east.must("mark", dir, "night", "--remove")
	for _, snapshot := range []string{disk + "@monday", disk + "@nightly", logs + "@nightly"} {
		east.must("snap", "remove", snapshot)
	}
	east.mustUnused("image", "remove", disk)
	east.mustUnused("image", "remove", logs)
	east.must("mirror", "set", dir, "--retain", "off")
	awaitLevel(t, east, west, dir)
	west.demandCatalogue(dir, catalogue{})
	before := west.retained(dir)
	demandPeerIsRefused(t, east, west, dir, before[0])
	// A removal ends the feeds just as a move to another node does. West asks for new ones, and by then its grant is gone.
	west.revoked = []string{string(east.directoryID(dir))}
	east.must("dir", "remove", dir)
	await(t, waitTimeout, "west knows of the removal", func() error {
		m := west.mirror(dir)
		return unless(m.Ended != nil, "%+v", m)
	})
	east.must("mirror", "peer", "remove", "vms", "west")

	west.demandPast(dir, "night", atNight)
	west.demandPast(dir, evening, inTheEvening)
	var removed []string
	for _, p := range west.retained(dir) {
		removed = append(removed, p.LastWith...)
	}
	if slices.Sort(removed); !slices.Equal(removed, []string{"disk", "disk@monday", "disk@nightly", "logs", "logs@nightly"}) {
		t.Errorf("the list names as removed: %q", removed)
	}
}

// demandPeerIsRefused sends west, with east's key as its peer, the requests that could end or use its retention.
func demandPeerIsRefused(t *testing.T, east, west *site, dir string, p api.RetainedPoint) {
	t.Helper()
	key := east.keyAt(west)
	refusals := make(chan error, 16)
	nc, err := nats.Connect(west.url(), append(key.Options(), nats.RootCAs(west.ca),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { refusals <- err }))...)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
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
			if !contains(err.Error(), subject) {
				t.Errorf("%s: %v", subject, err)
			}
		case <-ctx.Done():
			t.Fatalf("a peer may send %s", subject)
		}
	}
}

// The vault follows a restore and a kill without a second copy. A resync and a promotion leave its points.
func TestRetainedPointsOutlastTheCopy(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := pair(t)
	east.createImage(disk, "64MiB")
	east.put(disk, 0, filled(1, 1<<20))
	east.must("mark", dir, "old")
	west.retain(east, dir, "7d")
	states := map[string]catalogue{"old": catalogueOf(east, dir)}
	mark := func(name string) {
		east.must("mark", dir, name)
		states[name] = catalogueOf(east, dir)
		awaitLevel(t, east, west, dir)
		west.retained(dir)
	}
	east.put(disk, 4096, filled(2, 1<<20))
	mark("base")
	for n := range 12 { // more than the journal keeps by itself
		east.put(disk, uint64(n)<<22, filled(3, 4<<20))
	}
	west.kill()
	west.start()
	east.mustUnused("restore", dir, "--at", "base")
	east.put(disk, 8192, filled(4, 4096))
	mark("restored")
	if points := west.retained(dir); hasVault(2)(points) {
		t.Errorf("a kill or a restore costs a second vault: %+v", points)
	}
	for name := range states {
		east.must("mark", dir, name, "--remove")
	}
	awaitLevel(t, east, west, dir)
	west.must("mirror", "pause", dir)
	east.put(disk, 0, filled(5, 1<<20))
	west.must("mirror", "resync", dir)
	west.must("mirror", "resume", dir)
	west.awaitRetained(dir, "a vault for the resynced copy", hasVault(2))
	mark("resynced")
	east.must("mark", dir, "resynced", "--remove")
	east.must("mirror", "demote", dir)
	west.promote(dir)
	west.put(disk, 0, filled(6, 1<<20))
	for name, want := range states {
		west.demandPast(dir, name, want)
	}

	west.must("mirror", "set", dir, "--retain", "1s")
	west.awaitRetained(dir, "all points expire at a primary", func(points []api.RetainedPoint) bool { return len(points) == 0 })
	await(t, waitTimeout, "their files are gone", func() error {
		left, _ := filepath.Glob(filepath.Join(west.data(), "replicas", "*.vault-*"))
		return unless(len(left) == 0, "%q", left)
	})
}

// A short retention shows in seconds what a week's does in hours.
func TestRetainedPointsComeAndGoWithTime(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := pair(t)
	east.createImage(disk, "1MiB")
	west.retain(east, dir, "2m")
	states := map[string]catalogue{}
	for n := range 2 {
		east.put(disk, 0, filled(byte(1+n), 4096))
		awaitLevel(t, east, west, dir)
		west.awaitRetained(dir, "another point", func(points []api.RetainedPoint) bool { return len(points) > 1+n })
		states[exactlyNow()] = catalogueOf(east, dir)
	}
	for at, want := range states {
		west.demandPast(dir, at, want)
	}
	west.must("mirror", "set", dir, "--retain", "1s")
	west.awaitRetained(dir, "only the newest point stays", func(points []api.RetainedPoint) bool {
		return len(points) == 1 && points[0].ExpiresIn == nil
	})
	west.demandPast(dir, exactlyNow(), catalogueOf(east, dir))
}

// A peer can have a foreign message stored in the replica's journal, which ends that copy for good.
func TestRetainedPointsOutlastTheJournal(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := pair(t)
	east.createImage(disk, "1MiB")
	east.put(disk, 0, filled(1, 1<<20))
	west.retain(east, dir, "7d")
	then, want := exactlyNow(), catalogueOf(east, dir)
	nc, err := nats.Connect(west.url())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := nc.Request(events.EntriesSubject(west.name, west.directoryID(dir)), []byte("{}"), waitTimeout); err != nil {
		t.Fatal(err)
	}
	east.put(disk, 0, filled(0xee, 1<<20))
	west.awaitState(dir, "error")
	west.demandPast(dir, then, want)
	west.terminate()
	west.start()
	west.demandPast(dir, then, want)
}

// An earlier release rewrites the settings without the retention.
func TestRetainedPointsOutlastTheSetting(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, west := pair(t)
	east.createImage(disk, "1MiB")
	east.put(disk, 0, filled(1, 1<<20))
	east.must("mark", dir, "night")
	west.retain(east, dir, "7d")
	want := catalogueOf(east, dir)
	east.must("mark", dir, "night", "--remove")
	east.put(disk, 0, filled(0xee, 1<<20))
	awaitLevel(t, east, west, dir)
	b, err := bus.Connect(bus.Config{Name: "earlier release", URL: west.url(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := b.Publish(t.Context(), events.StreamDirectories, &events.DirectoryConfigured{Pool: "vms", Directory: west.directoryID(dir)}); err != nil {
		t.Fatal(err)
	}
	await(t, waitTimeout, "the setting is gone", func() error { return unless(query[api.Directory](west, "dir", "info", dir).Retain == 0, "it is there") })
	west.demandPast(dir, "night", want)
}

// The points stay at their node, and the replica's next node begins its own.
func TestRetainedPointsOutlastAMove(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	east, c := startSite(t, "east"), newCluster(t, "west")
	c.start(c.nodes...)
	peers(t, "vms", east, c.nodes[0])
	east.createImage(disk, "1MiB")
	east.put(disk, 0, filled(1, 1<<20))
	c.nodes[0].retain(east, dir, "7d")
	first := c.nodes[0].retained(dir)[0]
	host := c.nodes[slices.IndexFunc(c.nodes, func(s *site) bool { return s.node() == first.Node })]
	then, want := exactlyNow(), catalogueOf(east, dir)
	host.terminate()
	east.put(disk, 0, filled(0xee, 1<<20))
	other := c.but(host)[0]
	awaitLevel(t, east, other, dir)
	c.start(host)
	other.awaitRetained(dir, "two nodes have points", func(points []api.RetainedPoint) bool {
		return len(points) > 1 && points[0].Node == first.Node && slices.ContainsFunc(points, func(p api.RetainedPoint) bool { return p.Node != first.Node })
	})
	other.must("clone", dir, "--at", then, "vms/past")
	host.demandCatalogue("vms/past", want)
}
