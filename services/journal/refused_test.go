package journal

import (
	"context"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// guestsOf opens images through one gateway, and writes to each.
func guestsOf(t *testing.T, at *sitetest.Site, d *directory, writeback bool, images ...string) (guests []nbd.Device, exports nbd.Exports) {
	t.Helper()
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.DirectoryResolve.Handle(func(context.Context, events.DirectoryName) (api.Directory, error) {
		return api.Directory{ID: d.dir.ID, Role: events.Master}, nil
	}))
	wantNil(t, err)
	t.Cleanup(stop)
	g, err := gateway.Open(gateway.Config{
		Gateway: true, Data: sitetest.Folder(t), Sites: []gateway.Site{{URL: at.Server.URL()}}, Writeback: writeback, Timeout: sitetest.WaitTimeout, Log: at.Log,
	})
	wantNil(t, err)
	t.Cleanup(func() { _ = g.Close(t.Context()) }) // the context has ended, so it waits for no owner
	for _, image := range images {
		dev, err := g.Exports().Open(t.Context(), "vms/prod/"+image)
		wantNil(t, err)
		write(t, dev, pattern(1, 4096), 0, true)
		guests = append(guests, dev)
	}
	return guests, g.Exports()
}

func TestEvictionFromOneImageIsInTheStatus(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	create(t, d, "disk1", 1<<20)
	_, exports := guestsOf(t, at, d, false, "disk1")
	guest := dialExport(t, at, exports, "disk0")
	wantNil(t, guest.WriteAt(t.Context(), pattern(1, 4096), 0, true))
	must(t, at, d, api.ClientEvict, api.ClientRequest{Client: d.opened.clientServer.List()[0].ID.String()})
	if guest.WriteAt(t.Context(), pattern(2, 4096), 0, true) == nil {
		t.Fatal("an evicted guest has written")
	}
	_ = guest.Close(t.Context()) // the connection ends either way
	again, err := exports.Open(t.Context(), "vms/prod/disk0")
	wantNil(t, err)
	write(t, again, pattern(3, 4096), 0, true)
	for range 2 {
		if e := d.localStatus().Evictions; len(e) != 1 || e[0].Image != "disk1" || e[0].Reason == "" {
			t.Fatalf("one of two guests has reopened its image: %+v", e)
		}
		release(t, s, d, false)
		d = acquire(t, s)
	}
	must(t, at, d, api.ClientClearImage, api.ImageRequest{Image: "disk1"})
	if e := d.localStatus().Evictions; len(e) > 0 {
		t.Errorf("after the image was cleared: %+v", e)
	}
}

func TestRefusedWritesAreInTheStatusUntilTheirImageIsRenamed(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	soft, courier, _ := softMasterOf(t, at, d, vfs.OS())
	write(t, soft, []byte("mine"), 0, false)
	other := open(t, s, "vms/prod/disk0")
	write(t, other, []byte("hers"), 0, true)
	wantNil(t, other.Close(t.Context()), courier.Deliver(t.Context()))
	create(t, d, "a.conflict-1.2", 1<<20) // a user's image, whatever it is called
	release(t, s, d, false)
	d = acquire(t, s)
	c := d.localStatus().Conflicts
	if len(c) != 1 || c[0].Of != "disk0" || c[0].Client != "soft" {
		t.Fatalf("%+v", c)
	}
	must(t, at, d, api.SnapCreate, snapRequest("", "all"))
	if wantNil(t, d.opened.operations.AwaitSettled(t.Context())); c[0].HasSnapshots || !d.localStatus().Conflicts[0].HasSnapshots {
		t.Error("the status does not show whether the image can be removed")
	}
	must(t, at, d, api.ImageRename, api.ImageNameRequest{Image: c[0].Image, NewName: "disk0.conflict-seen"})
	if c := d.localStatus().Conflicts; len(c) > 0 {
		t.Errorf("after it was renamed: %+v", c)
	}
}

// Clients are admitted, and get leases, shortly before the state is Ready.
func TestLeasesAreRecalledBeforeTheDirectoryIsReady(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 1<<20)
	guests, _ := guestsOf(t, at, d, true, "disk0")
	setState := func(s State) { d.mu.Lock(); d.state = s; d.mu.Unlock() }
	setState(Flushing)
	defer setState(Ready)
	defer d.recallLeases(t.Context())()
	// Without a lease, a write is answered only when the owner has logged it.
	wantNil(t, d.opened.writer.Pause())
	done := later(t, guests[0], pattern(2, 4096), 0, false)
	select {
	case err := <-done:
		d.opened.writer.Resume()
		t.Fatalf("the write was cached: %v", err)
	case <-time.After(200 * time.Millisecond): // a busy machine can only make the test pass
	}
	d.opened.writer.Resume()
	wantNil(t, <-done)
}

func TestSilentReplicaIsUnheardAndStaysConnected(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := with(t, at, func(deps *Deps) { deps.Timeouts.ReplicaSilence = time.Nanosecond })
	d := acquire(t, s)
	for _, f := range []events.Fact{&events.MirrorEnabled{Pool: "vms"}, &events.PeerAdded{Pool: "vms", Peer: "west-uuid", Site: "west"}} {
		_, err := at.Bus.Publish(t.Context(), events.StreamPools, f)
		wantNil(t, err)
	}
	sitetest.Eventually(t, "the peer is known", func() bool { return s.followers.Peers.Has("vms", "west-uuid") })
	wantNil(t, s.followers.Register(t.Context(), at.Bus, follower(d, "west.n", "west-uuid", d.opened.Applier.Marks().Logged)))
	sitetest.Eventually(t, "the replica is silent, and the owner's copy is not", func() bool {
		j, status := must(t, at, d, api.JournalStatus, api.Nothing{}).Followers, d.localStatus().Followers
		silent := []bool{j[0].SilentFor > 0, j[1].SilentFor > 0, status[0].SilentFor > 0, status[1].SilentFor > 0}
		return slices.Equal(silent, []bool{false, true, false, true}) && j[1].State == events.ClientConnected
	})
}
