package replayer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
)

const otherID events.DirectoryID = "ffeeddccbbaa9988"

// says publishes what the holder of another directory of the site says.
func (p *party) says(stream string, f events.Fact) {
	p.t.Helper()
	if _, err := p.at.Bus.Publish(p.t.Context(), stream, f); err != nil {
		p.t.Fatal(err)
	}
}

// A first sync waits while as many are under way as there may be, and says so; so does a resync, whose old copy is served
// meanwhile. A turn ends when it is given back, when its holder is fenced, and when its directory is none any more.
func TestFirstSyncWaitsForASlot(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	east.write("disk0", []byte("east"), 0)
	other := func(epoch uint64, state events.SyncStanding) {
		t.Helper()
		west.says(events.StreamPositions, &events.SyncQueued{Directory: otherID, Epoch: epoch, Standing: state})
	}
	west.says(events.StreamPools, &events.FirstSyncsBounded{Most: 1})
	other(1, events.SyncClaims)
	west.restartFollower()
	west.follow()
	sitetest.Eventually(t, "the first sync waits", west.shows(follow.Stopped, api.QueuedText(1)))
	if lag := west.lag(); lag.SilentFor != 0 {
		t.Errorf("who waits for its turn misses its primary: %+v", lag)
	}
	other(1, events.SyncLeft)
	west.sameAs(east)

	other(2, events.SyncClaims)
	west.resync(1, false)
	sitetest.Eventually(t, "the resync waits", west.shows(follow.Resyncing, api.QueuedText(1)))
	west.read("vms/prod/disk0")
	west.says(events.StreamPositions, &events.PositionsFenced{Directory: otherID, Epoch: 2})
	west.sameAs(east)

	other(3, events.SyncClaims)
	west.resync(2, false)
	sitetest.Eventually(t, "the next resync waits", west.shows(follow.Resyncing, api.QueuedText(1)))
	west.says(events.StreamDirectories, &events.DirectoryForgotten{Directory: otherID, Pool: "vms"})
	west.sameAs(east)
	sitetest.Eventually(t, "nobody is in the line", func() bool { return west.follower.queue.Len() == 0 })
}

// large is an origin with an image of 32 MiB whose content lies in two layers, half in each.
func large(t *testing.T) *origin {
	t.Helper()
	o := newOrigin(t)
	o.create("disk0", 32<<20)
	write := func(from, to int) {
		for off := from; off < to; off += events.PayloadMax {
			data := bytes.Repeat([]byte{byte(off>>18 + 1)}, events.PayloadMax)
			o.entry(o.images[0], events.Written{Image: 1, Offset: uint64(off), Data: data}, uint64(off), data)
		}
		o.publish()
		o.settle()
	}
	write(0, 16<<20)
	if !o.fact(events.SnapshotsCreated{Name: "noon", First: 1, Images: []events.ImageID{1}}) {
		t.Fatal("no snapshot")
	}
	write(16<<20, 32<<20)
	return o
}

// interrupt begins a first sync and stops it when it has copied something, and not all: at
// this rate that takes eight seconds, and one object is copied at a time.
func interrupt(t *testing.T, o *origin) *sitetest.Site {
	t.Helper()
	at := sitetest.Start(t, "west")
	addPeer(t, at, o.site.Node.Site, o.site.Server.URL())
	rate := func(perSecond uint64) {
		t.Helper()
		fact := &events.DirectoryConfigured{Directory: westID, Pool: "vms", SyncRate: perSecond}
		if _, err := at.Bus.Publish(t.Context(), events.StreamDirectories, fact); err != nil {
			t.Fatal(err)
		}
	}
	rate(follow.SlowRate / 2)
	s, stop := startFollower(t, at)
	f := s.followers.Get(westID)
	sitetest.Eventually(t, "some objects are copied", func() bool {
		copied := f.Status.Progress(time.Now())
		return copied != nil && copied.Objects >= 2
	})
	stop()
	rate(0)
	return at
}

// release ends what holds the origin's layers together.
func (o *origin) release() {
	o.t.Helper()
	ctx, cancel := context.WithCancel(o.t.Context())
	cancel()
	if err := o.compaction.Run(ctx); err != nil {
		o.t.Fatal(err)
	}
}

// synced reads how often a first sync was begun at a site, and what the last one copied.
func synced(t *testing.T, at *sitetest.Site) (begun int, bytes uint64) {
	t.Helper()
	state, err := at.Bus.State(t.Context(), events.StreamLifecycle)
	if err != nil {
		t.Fatal(err)
	}
	err = at.Bus.ReadTo(t.Context(), events.StreamLifecycle, state.First, state.Last, func(m bus.Message) error {
		fact, err := events.Unmarshal(m.Data)
		if note, ok := fact.(*events.LifecycleNoted); ok && note.What == events.SyncStarted {
			begun++
		} else if ok && note.What == events.SyncEnded {
			_, err = fmt.Sscanf(note.Detail, "%d objects, %d bytes", new(uint64), &bytes)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return begun, bytes
}

// A first sync that was interrupted goes on where it was.
func TestInterruptedFirstSyncGoesOn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	o := large(t)
	at := interrupt(t, o)
	o.release()
	o.random(20)
	o.settle()
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	sitetest.Eventually(t, "the end is noted", func() bool { _, bytes := synced(t, at); return bytes > 0 })
	same(t, o.replica, s.followers.Get(westID).Status.Copy().Store)
	if begun, bytes := synced(t, at); begun != 2 || bytes >= 32<<20 {
		t.Errorf("begun %d times, the last one copied %d bytes", begun, bytes)
	}
}

// A resync that is asked for during a first sync is none: what is there is gone on with. Only if
// the source waits for it no more, so that it cannot be, it starts over.
func TestResyncDuringFirstSync(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, disconnected := range []bool{false, true} {
		o := large(t)
		at := interrupt(t, o)
		o.disconnected.Store(disconnected)
		o.random(20)
		o.settle()
		s, _ := startFollowerWithResync(t, at, 1)
		sitetest.Eventually(t, "west is level", s.level(o.mark()))
		sitetest.Eventually(t, "the end is noted", func() bool { _, bytes := synced(t, at); return bytes > 0 })
		west := s.followers.Get(westID).Status.Copy().Store
		same(t, o.replica, west)
		if begun, bytes := synced(t, at); begun != 2 || (bytes >= 32<<20) != disconnected {
			t.Errorf("disconnected %v: begun %d times, the last one copied %d bytes", disconnected, begun, bytes)
		}
		if number := west.Resynced(); number != 1 {
			t.Errorf("disconnected %v: the request counts as %d", disconnected, number)
		}
	}
}

// A first sync whose source has merged a layer meanwhile starts over, because the target of the merge is unknown.
func TestInterruptedFirstSyncStartsOverWhenALayerIsGone(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	o := large(t)
	at := interrupt(t, o)
	o.release()
	if !o.fact(events.SnapshotsCreated{Name: "one", First: 2, Images: []events.ImageID{1}}) ||
		!o.fact(events.SnapshotRemoved{Image: 1, Snapshot: 2}) {
		t.Fatal("no snapshot, or it stays")
	}
	o.settle()
	layers := len(o.replica.Layers())
	for more := true; more; {
		var err error
		if more, err = o.replica.Compactor().Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(o.replica.Layers()); n != layers-1 {
		t.Fatalf("%d layers, %d before the compaction", n, layers)
	}
	o.random(20)
	o.settle()
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	sitetest.Eventually(t, "the end is noted", func() bool { _, bytes := synced(t, at); return bytes > 0 })
	same(t, o.replica, s.followers.Get(westID).Status.Copy().Store)
	if begun, bytes := synced(t, at); begun != 2 || bytes < 32<<20 {
		t.Errorf("begun %d times, the last one copied %d bytes", begun, bytes)
	}
}

// overlaid is an origin with an image of 32 MiB in two layers that are to become one: of
// every object the lower one has all, and the upper one three quarters.
func overlaid(t *testing.T) *origin {
	t.Helper()
	o := newOrigin(t)
	o.create("disk0", 32<<20)
	write := func(fill byte, from, to int) {
		for off := from; off < to; off += events.PayloadMax {
			data := bytes.Repeat([]byte{fill + byte(off>>18)}, events.PayloadMax)
			o.entry(o.images[0], events.Written{Image: 1, Offset: uint64(off), Data: data}, uint64(off), data)
		}
		o.publish()
		o.settle()
	}
	write(1, 0, 32<<20)
	if !o.fact(events.SnapshotsCreated{Name: "noon", First: 1, Images: []events.ImageID{1}}) {
		t.Fatal("no snapshot")
	}
	for off := 0; off < 32<<20; off += 4 << 20 {
		write(100, off, off+3<<20)
	}
	if !o.fact(events.SnapshotRemoved{Image: 1, Snapshot: 1}) {
		t.Fatal("the snapshot stays")
	}
	o.settle()
	return o
}

// begun makes a site's copy one whose first sync was interrupted when it had the objects of
// some layers.
func begun(t *testing.T, o *origin, at *sitetest.Site, layers ...store.LayerID) {
	t.Helper()
	start, err := o.replica.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	begunFrom(t, o, at, start, layers...)
}

func begunFrom(t *testing.T, o *origin, at *sitetest.Site, start store.SyncStart, layers ...store.LayerID) {
	t.Helper()
	dir := at.Node.ReplicaDir(westID)
	r, err := store.Create(vfs.OS(), dir, store.Identity{
		Directory: westID, Name: events.DirectoryName{Pool: "vms", Path: "/prod"},
	})
	if err != nil {
		t.Fatal(err)
	}
	err = r.BeginSync(start)
	for _, layer := range layers {
		indices, listed := o.replica.Reader().LayerObjects(layer)
		if err = errors.Join(err, listed); err != nil {
			break
		}
		for index := range indices {
			object, copied := o.replica.Reader().CopyObject(layer, index, nil)
			err = errors.Join(err, copied, r.InstallObject(layer, index, object))
		}
	}
	if err == nil {
		_, err = r.Checkpoint(t.Context())
	}
	if err = errors.Join(err, r.Close()); err != nil {
		t.Fatal(err)
	}
}

// goesOn lets a site go on with a first sync and compares the copies.
func goesOn(t *testing.T, o *origin, at *sitetest.Site) {
	t.Helper()
	addPeer(t, at, o.site.Node.Site, o.site.Server.URL())
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	same(t, o.replica, s.followers.Get(westID).Status.Copy().Store)
}

// A first sync whose source has merged a part of two layers meanwhile cannot tell what of
// them it lacks, whichever of them it has: it starts over.
func TestInterruptedFirstSyncWhileLayersAreMerged(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, have := range []store.LayerID{1, 2} {
		t.Run(fmt.Sprintf("has layer %d", have), func(t *testing.T) {
			o := overlaid(t)
			at := sitetest.Start(t, "west")
			begun(t, o, at, have)
			if more, err := o.replica.Compactor().Compact(t.Context()); err != nil || !more || len(o.replica.Layers()) != 2 {
				t.Fatalf("%d layers, more: %v, %v", len(o.replica.Layers()), more, err)
			}
			goesOn(t, o, at)
		})
	}
}

// A source that was killed may have forgotten a merge that it had told a follower of: then
// it has a layer that the follower does not wait for.
func TestInterruptedFirstSyncWhenItsSourceHasForgottenAMerge(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	o := overlaid(t)
	at := sitetest.Start(t, "west")
	start, err := o.replica.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	lower, upper := &start.Layers[0], &start.Layers[1]
	if lower.ID != 1 || upper.Parent != 1 {
		t.Fatalf("%+v", start.Layers)
	}
	upper.Parent, upper.Overlap, start.Layers = 0, 0, start.Layers[1:]
	begunFrom(t, o, at, start)
	goesOn(t, o, at)
}
