package replayer

import (
	"bytes"
	"context"
	"errors"
	"math"
	"path/filepath"
	"reflect"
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
	"tidemark/services/replayer/internal/mirror"
)

// hangingDisk returns a disk at which one kind of operation on images hangs from when hang is called until mend is.
func hangingDisk(t *testing.T, kind vfstest.OpKind) (disk vfs.FS, hang, repair func()) {
	var hangs atomic.Bool
	repaired := make(chan struct{})
	repair = sync.OnceFunc(func() { close(repaired) })
	context.AfterFunc(t.Context(), repair) // before any cleanup waits for it
	rule := func(op vfstest.Op) error {
		if hangs.Load() && op.Kind == kind && filepath.Ext(op.Name) == ".img" {
			<-repaired
		}
		return nil
	}
	if disk = vfstest.NewFaulty(vfs.OS(), rule); kind == vfstest.OpSync {
		disk = syncRuled{vfs.OS(), rule}
	}
	return disk, func() { hangs.Store(true) }, repair
}

// syncRuled asks a rule before each sync. In a [vfstest.Faulty], one that hangs would hold up all other operations
// from whenever a checkpoint happens to begin.
type syncRuled struct {
	vfs.FS
	rule func(vfstest.Op) error
}

type syncRuledFile struct {
	vfs.File
	ask func() error
}

func (f syncRuledFile) Sync() error { return errors.Join(f.ask(), f.File.Sync()) }

func (d syncRuled) Open(name string) (vfs.File, error)   { return d.ruled(d.FS.Open, name) }
func (d syncRuled) Create(name string) (vfs.File, error) { return d.ruled(d.FS.Create, name) }

func (d syncRuled) ruled(open func(string) (vfs.File, error), name string) (vfs.File, error) {
	file, err := open(name)
	if err != nil {
		return nil, err
	}
	return syncRuledFile{file, func() error { return d.rule(vfstest.Op{Kind: vfstest.OpSync, Name: name}) }}, nil
}

// hangingCopy returns an owner, and a copy that has been level with it, at whose disk one kind of operation on
// images hangs until mend is called. Something was written since.
func hangingCopy(t *testing.T, kind vfstest.OpKind) (n1, n2 *party, repair func()) {
	t.Helper()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	n2 = n1.neighbour("n2")
	disk, hang, repair := hangingDisk(t, kind)
	n2.followOn(disk)
	n2.seat(events.Master)
	n2.copyOf(n1)
	hang()
	n1.scribble(rng, "disk0", seatedImageSize, 3)
	n1.write("disk0", make([]byte, 1<<20), 0)
	return n1, n2, repair
}

// However little is written.
func TestCopyWhoseDiskHangsIsFaulty(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, n2, repair := hangingCopy(t, vfstest.OpWrite)
	k := n2.follower.standbys.Get(n2.id)
	sitetest.Eventually(t, "the copy is faulty", func() bool {
		k.ProbeDisk()
		return strings.Contains(n2.condition().Error, "too slow or hangs")
	})
	repair()
	n2.copyOf(n1)
}

// hangingFollower returns a primary, and two masters at a site that mirrors it. The disk of the first, which follows,
// hangs in a write until mend is called.
func hangingFollower(t *testing.T) (east, west, w2 *party, repair func()) {
	t.Helper()
	east, west = newPair(t)
	ownerWithImage(t, east)
	w2 = west.secondMaster()
	disk, hang, repair := hangingDisk(t, vfstest.OpWrite)
	west.followOn(disk)
	west.follow()
	w2.seat(events.Master)
	west.sameAs(east)
	w2.copyOf(west)
	hang()
	east.write("disk0", bytes.Repeat([]byte{1}, 1<<20), 0)
	return east, west, w2, repair
}

// awaitFaulty feels the pulse of a party's follower until that has reported its disk.
func (p *party) awaitFaulty(f *mirror.Follower) {
	p.t.Helper()
	sitetest.Eventually(p.t, "the follower is faulty", func() bool {
		f.Status.Copy().ProbeDisk()
		return f.ReportCondition(p.t.Context()) == nil && strings.Contains(p.condition().Error, "too slow or hangs")
	})
}

func (p *party) releaseSeat(ctx context.Context) error {
	_, _, err := p.follower.Release(ctx, &events.ReleaseRequested{Assignment: p.assignment(events.Slave, false), Pool: "vms", Path: "/prod"})
	return err
}

// At a site that holds the replica, the owner is a follower.
func TestFollowerWhoseDiskHangsHandsOver(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, w2, repair := hangingFollower(t)
	west.awaitFaulty(west.follower.followers.Get(west.id))
	if err := west.releaseSeat(west.patiently()); err != nil {
		t.Fatal(err)
	}
	w2.follow()
	east.write("disk0", bytes.Repeat([]byte{2}, 1<<20), 4096)
	w2.sameAs(east)
	repair()
	west.seat(events.Master)
	west.copyOf(w2)
}

// A live node is not fenced. Its late records would be taken for those of the directory's owner.
func TestAbandonedFollowerPublishesNothing(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	_, west, _, repair := hangingFollower(t)
	hanging := west.follower.followers.Get(west.id)
	west.awaitFaulty(hanging)
	if err := west.releaseSeat(west.patiently()); err != nil {
		t.Fatal(err)
	}
	before := measuredAt(t, west.at)
	repair()
	<-hanging.Dir.Ended()
	if after := measuredAt(t, west.at); !reflect.DeepEqual(before, after) {
		t.Errorf("it has told %+v after %+v", after, before)
	}
	if err := hanging.Status.Jobs.Store(t.Context()); err == nil { // as a verification does that has waited for the disk
		t.Error("it has recorded its jobs over those of its successor")
	}
}

// The pulse takes a while, and a directory is also moved for other reasons.
func TestFollowerIsFoundToHangDuringItsRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	_, west, _, _ := hangingFollower(t)
	hanging := west.follower.followers.Get(west.id)
	own := hanging.Status.Copy()
	sitetest.Eventually(t, "the write is safe and not applied", func() bool {
		signs := own.Applier.Progress()
		return signs.Busy && own.Applier.Marks().Safe.Position == signs.Due && signs.Applied < signs.Due
	})
	ctx, released := west.patiently(), make(chan error, 1)
	go func() { released <- west.releaseSeat(ctx) }()
	<-own.Ended()
	west.awaitFaulty(hanging)
	select {
	case err := <-released:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(10 * DefaultTimeouts().Close):
		t.Fatal("the release waits for the disk")
	}
}

// An owner that was taken for dead gets the seat of a copy while it still closes the same files.
func TestFilesThatTheirNodeStillClosesAreNoFault(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	var refusals atomic.Int64
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpLock && refusals.Add(-1) >= 0 {
			return vfs.ErrLocked
		}
		return nil
	}))
	n2.seat(events.Master)
	n2.copyOf(n1)
	for tries, want := range map[int64]events.Condition{1: events.CopySound, math.MaxInt64: events.CopyFaulty} {
		n2.unseat(false)
		refusals.Store(tries)
		n2.seat(events.Master)
		if got := n2.follower.standbys.Get(n2.id).Condition(); got.Condition != want {
			t.Errorf("locked for %d tries: %s (%v), want %s", tries, got.Condition, got.Cause, want)
		}
		refusals.Store(0)
		n2.copyOf(n1)
	}
}

// The journal may be trimmed past such a copy, so it could not take over.
func TestCopyThatIsNotAwaitedHasNoVote(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, n2, repair := hangingCopy(t, vfstest.OpSync)
	sitetest.Eventually(t, "the copy has it all", func() bool { return n2.seatStatus().Safe.Same(n1.status().Position) })
	k, shared := n2.follower.standbys.Get(n2.id), n1.follower.shared
	k.Heads.JournalLimit.Store(1 << 20)
	if _, err := shared.Followers.Disconnect(t.Context(), shared.Bus, n2.id, "east.n2"); err != nil {
		t.Fatal(err)
	}
	n2.awaitCondition(events.CopyFaulty)
	repair()
	k.Status.Copy().Applier.RequestCheckpoint()
	n2.awaitCondition(events.CopySound)
	n2.awaitClient(events.ClientConnected)
}

func TestCopyWithoutASeatIsNoFollowerAnyMore(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	gone, back := n1.neighbour("gone"), n1.neighbour("back")
	for _, p := range []*party{gone, back} {
		p.seat(events.Master)
	}
	gone.copyOf(n1)
	back.copyOf(n1)
	gone.unseat(false)
	s := n1.follower
	sitetest.Eventually(t, "both are known", func() bool { return len(s.shared.Followers.Copies(n1.id)) == 2 })
	s.directories.Apply(&events.CopyUnmapped{Directory: n1.id, Node: "gone"})
	s.directories.Apply(&events.CopyUnmapped{Directory: n1.id, Node: "back"})
	s.directories.Apply(&events.CopyMapped{Directory: n1.id, Node: "back"})
	for _, step := range []struct {
		after time.Duration
		left  int
	}{{0, 2}, {sitetest.Distant, 1}} {
		s.dismissVacated(t.Context(), time.Now().Add(step.after))
		if left := s.shared.Followers.Copies(n1.id); len(left) != step.left || left[0].Client != "east.back" {
			t.Fatalf("after %v: %+v", step.after, left)
		}
	}
	gone.awaitClient(events.ClientRemoved)

	// A node may act on old news.
	if err := s.shared.Followers.Dismiss(t.Context(), s.shared.Bus, n1.id, "back"); err != nil {
		t.Fatal(err)
	}
	back.awaitClient(events.ClientConnected)
}
