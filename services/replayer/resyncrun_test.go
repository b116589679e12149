package replayer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// limit bounds what a site fetches, in bytes per second.
func (p *party) limit(rate uint64) {
	p.t.Helper()
	_, err := p.at.Bus.Publish(p.t.Context(), events.StreamDirectories, &events.DirectoryConfigured{Directory: p.id, Pool: "vms", SyncRate: rate})
	if err != nil {
		p.t.Fatal(err)
	}
}

// copying waits until a resync has fetched something and is not done.
func (p *party) copying() {
	p.t.Helper()
	sitetest.Eventually(p.t, "a resync copies", func() bool {
		status, err := ask(p, api.DirectoryStatus, api.Nothing{})
		return err == nil && status.State == string(follow.Resyncing) && status.Progress != nil && status.Progress.Objects > 0
	})
}

func (p *party) beside() bool {
	p.t.Helper()
	there, err := vfs.OS().Exists(store.StagingDir(p.at.Node.ReplicaDir(p.id)))
	if err != nil {
		p.t.Fatal(err)
	}
	return there
}

// A resync without a reachable primary waits visibly, leaves the copy unchanged and goes on by
// itself, also if it was requested while the replayer was down.
func TestResyncWaitsForAPrimary(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, _ := splitBrain(t, 1, 1<<20)
	east.write("disk0", []byte("east"), 0)
	west.write("disk0", []byte("west"), 0)
	kept := west.read("vms/prod/disk0")
	west.release()
	east.release()
	east.follow()
	west.acquire(1, false)
	sitetest.Eventually(t, "west says what it waits for", west.shows(follow.Resyncing, "waits for a primary"))
	if !bytes.Equal(west.read("vms/prod/disk0"), kept) {
		t.Error("the old copy changed")
	}
	west.stopFollowing()
	west.restartFollower() // no site can be queried
	east.release()
	west.acquire(1, false)
	sitetest.Eventually(t, "west waits", west.shows(follow.Resyncing, "waits for a primary"))
	if !bytes.Equal(west.read("vms/prod/disk0"), kept) {
		t.Error("the old copy changed")
	}
	east.own(events.TagForced)
	west.sameAs(east)
	if west.beside() {
		t.Error("something is left beside")
	}
}

// A resync that was asked for before there was a copy is none: the first sync makes what it would.
// So does one that is asked for while the first sync runs.
func TestResyncOfNothing(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	east.write("disk0", bytes.Repeat([]byte{7}, 8<<20), 0)
	west.limit(1 << 20)
	west.acquire(1, false)
	sitetest.Eventually(t, "west is being synced", west.shows(follow.Syncing, ""))
	west.resync(2, false)
	west.limit(0)
	west.sameAs(east)
	if n := len(west.notes(events.ResyncStarted)); n != 0 {
		t.Errorf("%d resyncs", n)
	}
}

// A resync that runs while writes go on ends at the live head.
func TestResyncWhileWritesGoOn(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 16 << 20
	east, west, rng := splitBrain(t, 2, size)
	west.scribble(rng, "disk0", size, 50)
	west.release()
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		rng := rand.New(rand.NewPCG(9, 9))
		for i := 0; ctx.Err() == nil; i++ {
			east.scribble(rng, "disk0", size, 20)
			if i%10 == 5 {
				name := fmt.Sprint("at", i)
				must(east, api.SnapCreate, api.SnapRequest{Image: "disk1", Snapshot: name})
			}
		}
	})
	west.limit(4 << 20)
	west.acquire(1, false)
	west.copying()
	west.limit(0)
	sitetest.Eventually(t, "west follows", func() bool {
		return west.shows(follow.Replaying, "")() && len(west.notes(events.ResyncEnded)) == 1
	})
	at := east.status().Position
	sitetest.Eventually(t, "west has what was written meanwhile", func() bool { return west.status().Applied.Position >= at.Position })
	stop()
	writing.Wait()
	west.sameAs(east)
}

// Both sides have changed their images since they diverged. The side that resyncs shows exactly the other's images,
// although their numbers and names meant other images there.
func TestResyncAfterBothSidesChangedEverything(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 8 << 20
	east, west, rng := splitBrain(t, 5, size)
	for i, p := range []*party{east, west} {
		p.scribble(rng, "disk0", size, 30)
		must(p, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "noon"})
		p.scribble(rng, "disk0", size, 30)
		must(p, api.SnapCreate, api.SnapRequest{Image: "disk1", Snapshot: fmt.Sprint("own", i)})
		must(p, api.ImageCreate, api.ImageCreateRequest{Image: "new", Size: uint64(2+i) << 20, ObjectSize: 1 << 20 << i})
		p.scribble(rng, "new", 2<<20, 40)
		must(p, api.ImageCreate, api.ImageCreateRequest{Image: fmt.Sprint("another", i), Size: 4 << 20})
		p.scribble(rng, fmt.Sprint("another", i), 4<<20, 10)
		must(p, api.ImageResize, api.ImageResizeRequest{Image: "disk2", Size: uint64(3+2*i) << 20, AllowShrink: true})
		must(p, api.ImageResize, api.ImageResizeRequest{Image: "disk2", Size: 9 << 20})
		p.scribble(rng, "disk2", 9<<20, 20)
		must(p, api.ImageRemove, api.ImageRequest{Image: fmt.Sprint("disk", 3+i)})
	}
	must(east, api.SnapProtect, api.SnapRequest{Image: "disk0", Snapshot: "noon"})
	must(east, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "noon", NewName: "clone"})
	east.scribble(rng, "clone", size, 10)
	must(west, api.SnapRollback, api.SnapRequest{Image: "disk0", Snapshot: "noon"})
	must(west, api.SnapRemove, api.SnapRequest{Image: "disk0", Snapshot: "noon"})
	west.release()
	west.acquire(1, false)
	west.sameAs(east)
	if got := west.travelled(); got > 5*size/4 {
		t.Errorf("%d bytes travelled for images of %d", got, 5*size)
	}
	east.scribble(rng, "clone", size, 10)
	must(east, api.SnapCreate, api.SnapRequest{Image: "clone", Snapshot: "later"})
	west.sameAs(east)
}

// The copy that is to be given up can be promoted by force as long as it is there; what was
// prepared is void then.
func TestOldCopyIsPromotedWhileAResyncRuns(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 16 << 20
	east, west, rng := splitBrain(t, 1, size)
	east.scribble(rng, "disk0", size, 400)
	west.scribble(rng, "disk0", size, 400)
	want := west.read("vms/prod/disk0")
	west.release()
	west.limit(256 << 10)
	west.acquire(1, false)
	west.copying()
	if !west.beside() {
		t.Fatal("nothing is prepared")
	}
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("the old copy is not what it was")
	}
	west.release()
	west.own(events.TagForced)
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("what was promoted is not the old copy")
	}
	if west.beside() {
		t.Error("what was prepared is still there")
	}
	west.scribble(rng, "disk0", size, 10)
	west.release()
	west.limit(0)
	west.acquire(2, false)
	west.sameAs(east)
}

// A second request while the first is carried out is carried out with it; a removal ends
// both and leaves nothing.
func TestSecondResyncAndRemovalWhileAResyncRuns(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 16 << 20
	east, west, rng := splitBrain(t, 1, size)
	east.scribble(rng, "disk0", size, 400)
	west.release()
	west.limit(256 << 10)
	west.acquire(1, false)
	west.copying()
	west.resync(2, false)
	west.limit(0)
	west.sameAs(east)
	if got := west.follower.followers.Get(westID).Status.Copy().Store.Resynced(); got != 2 {
		t.Errorf("carried out up to %d", got)
	}
	west.limit(256 << 10)
	east.scribble(rng, "disk0", size, 400)
	west.stopFollowing()
	west.acquire(3, false)
	west.copying()
	west.follower.release(t, true)
	dir := west.at.Node.ReplicaDir(westID)
	for _, folder := range []string{dir, store.StagingDir(dir)} {
		if there, err := vfs.OS().Exists(folder); there || err != nil {
			t.Errorf("%s is still there: %v", folder, err)
		}
	}
}

// A resync that is killed goes on: the disk takes nothing any more at some operation, and the next
// process finds what was durable.
func TestResyncIsKilledAnywhere(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 8 << 20
	east, west, rng := splitBrain(t, 2, size)
	east.scribble(rng, "disk0", size, 100)
	west.scribble(rng, "disk0", size, 100)
	west.scribble(rng, "disk1", size, 1)
	west.release()
	killed := errors.New("the process is dead")
	stride := uint64(3)
	if !tier.AllRounds() {
		stride = 20
	}
	for request := uint64(1); ; request++ {
		after := int(stride*(request-1) + 1)
		west.stop()
		var mu sync.Mutex
		var started atomic.Bool // a service that fails at its start is never ready
		n, dead := 0, make(chan struct{})
		fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
			if !started.Load() {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if n++; n < after {
				return nil
			}
			if n == after {
				close(dead)
			}
			return fmt.Errorf("%s %s: %w", op.Kind, op.Name, killed)
		})
		west.follower = New(Deps{Bus: west.at.Bus, Node: west.at.Node, Log: west.at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), JournalBytesMax: 1 << 30, FS: fsys})
		west.stop = sitetest.Run(t, west.follower.Run)
		<-west.follower.Ready()
		started.Store(true)
		_, err := west.follower.Acquire(t.Context(), &events.AcquireRequested{
			Operation: "5", Directory: west.id, Role: events.Slave, Epoch: 2,
			Pool: "vms", Path: "/prod", Resync: request, KeepRefused: request%2 == 1,
		})
		if err != nil && !errors.Is(err, killed) {
			t.Fatal(err)
		}
		done := false
		sitetest.Eventually(t, "it is killed, or done", func() bool {
			select {
			case <-dead:
				return true
			default:
			}
			done = err == nil && west.shows(follow.Replaying, "")()
			return done
		})
		west.stop()
		west.restartFollower()
		west.acquire(request, request%2 == 1)
		west.sameImages(east)
		if west.beside() {
			t.Errorf("killed at operation %d: something is left beside", after)
		}
		if done {
			if after < 30 {
				t.Errorf("only %d operations", n)
			}
			return
		}
		west.stopFollowing()
		east.scribble(rng, "disk1", size, 5)
	}
}

// A replica that the owner's journal waits for no more is brought back by a resync, which takes
// what is the same from the copy here.
func TestResyncOfADisconnectedReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 8 << 20
	east, west := newPair(t)
	east.own("")
	rng := rand.New(rand.NewPCG(3, 4))
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
	east.scribble(rng, "disk0", size, 3000)
	west.follow()
	west.sameAs(east)
	must(east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
	sitetest.Eventually(t, "west is disconnected", west.shows(follow.Disconnected, ""))
	east.scribble(rng, "disk0", size, 20)
	west.stopFollowing()
	west.restartFollower()
	west.acquire(0, false)
	sitetest.Eventually(t, "west stays disconnected", west.shows(follow.Disconnected, ""))
	west.resync(1, true)
	west.sameAs(east)
	if got := west.travelled(); got > size/10 {
		t.Errorf("%d bytes travelled", got)
	}
	if names := west.conflicts(); len(names) > 0 {
		t.Errorf("%v are kept of a copy that was only behind", names)
	}
	west.stopFollowing()
	west.restartFollower()
	west.acquire(1, true)
	east.scribble(rng, "disk0", size, 20)
	west.sameAs(east)
}

// A copy whose journal lost what it had acknowledged cannot be opened; a resync replaces it
// all the same, but does not pretend to keep it.
func TestResyncOfACopyThatFailed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 4 << 20
	east, west := newPair(t)
	east.own("")
	rng := rand.New(rand.NewPCG(3, 4))
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
	east.scribble(rng, "disk0", size, 2000)
	west.follow()
	west.sameAs(east)
	east.scribble(rng, "disk0", size, 20)
	west.sameAs(east)
	west.stopFollowing()
	if err := west.at.Bus.RemoveLog(t.Context(), events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, westID)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := west.follower.Acquire(ctx, &events.AcquireRequested{
		Operation: "6", Directory: westID, Role: events.Slave, Pool: "vms", Path: "/prod", Resync: 1, KeepRefused: true,
	}); err == nil {
		t.Fatal("a copy without its journal is opened")
	}
	west.acquire(2, false)
	west.sameAs(east)
	if got := west.travelled(); got > size/5+findingBytes {
		t.Errorf("%d bytes travelled", got)
	}
}

// A copy that is gone, while the owner still has its registration, is synced again. That also satisfies the resync
// requested meanwhile.
func TestCopyThatIsGoneIsSyncedAgain(t *testing.T) {
	t.Parallel()
	east, west, rng := splitBrain(t, 1, 1<<20)
	west.release()
	west.acquire(1, false)
	west.sameAs(east)
	west.stopFollowing()
	dir := west.at.Node.ReplicaDir(westID)
	if err := store.Destroy(vfs.OS(), dir); err != nil {
		t.Fatal(err)
	}
	if err := west.at.Bus.RemoveLog(t.Context(), events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, westID)); err != nil {
		t.Fatal(err)
	}
	east.scribble(rng, "disk0", 1<<20, 10)
	west.acquire(2, false)
	west.sameAs(east)
	if n := len(west.notes(events.ResyncStarted)); n != 1 {
		t.Errorf("%d resyncs", n)
	}
}

// A disk fails while a copy is closed. The release for a promotion with all received messages fails, once. Every other
// step was still done, so the copy opens again and continues.
func TestCopyIsNotClosedInOrder(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	var broken atomic.Bool
	dead := errors.New("the disk is dead")
	west.stop()
	west.follower = New(Deps{
		Timeouts: sitetest.Timeouts(t, DefaultTimeouts()),
		Bus:      west.at.Bus, Node: west.at.Node, Log: west.at.Log, JournalBytesMax: 1 << 30,
		FS: vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
			if broken.Load() && op.Kind == vfstest.OpSync {
				return dead
			}
			return nil
		}),
	})
	west.stop = sitetest.Run(t, west.follower.Run)
	<-west.follower.Ready()
	west.follow()
	east.write("disk0", []byte("some"), 0)
	west.sameAs(east)
	release := func() error {
		_, quiesced, err := west.follower.Release(t.Context(), &events.ReleaseRequested{
			Operation: "3", Directory: west.id, Role: events.Slave, Epoch: 3,
			Pool: "vms", Path: "/prod", KeepAll: true,
		})
		if !quiesced {
			t.Error("the copy is still in motion")
		}
		return err
	}
	broken.Store(true)
	east.write("disk0", []byte("more"), 4<<20)
	sitetest.Eventually(t, "more has come", func() bool { return west.status().Safe.Same(east.status().Safe) })
	if err := release(); !errors.Is(err, dead) {
		t.Errorf("the copy was let go of on a dead disk: %v", err)
	}
	if err := release(); err != nil {
		t.Errorf("asked again: %v", err)
	}
	broken.Store(false)
	west.follow()
	west.sameAs(east)
}

// A rescue can leave a replica without a copy and without a peer. A promotion would be refused.
func TestEmptyReplicaWithoutPeersIsNotToBePromoted(t *testing.T) {
	t.Parallel()
	east := newParty(t, "east", eastID)
	east.follow()
	sitetest.Eventually(t, "east gives advice", func() bool { return strings.Contains(east.status().Error.String(), "`tidemark ") })
	if advice := east.status().Error.String(); !strings.Contains(advice, "mirror remove vms/prod") || strings.Contains(advice, "mirror promote") {
		t.Error(advice)
	}
}
