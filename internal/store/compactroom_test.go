package store

import (
	"errors"
	"math/rand/v2"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/vfs"
)

// The parent that largeClone makes has so many blocks, in objects of eight.
const parentBlocks = 64

// largeClone returns the owner of a parent that is full of data, and of its clone, image 2. Steps copy one object.
func largeClone(t *testing.T, r *Store) *owner {
	t.Helper()
	o := newOwner(t, rand.New(rand.NewPCG(1, 2)), r, newModel())
	o.write(
		events.ImageCreated{Image: 1, Name: "a", Size: parentBlocks * BlockSize, ObjectSize: 8 * BlockSize},
		fillBlocks(1, 0, parentBlocks, 1), snapshotOfFirst(1), events.SnapshotProtected{Image: 1, Snapshot: 1},
		events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1},
	)
	mustCheckpoint(t, r)
	r.compactor.step = stepSize{bytes: 8 * BlockSize, objects: 1}
	return o
}

func (o *owner) pull(steps int) {
	o.t.Helper()
	for range steps {
		_, err := o.r.Compactor().Pull(o.t.Context(), 2)
		o.must(err)
	}
}

func (o *owner) blocksOnDisk() int {
	o.t.Helper()
	bytes, _ := diskUsed(o.t, o.r)
	return int(bytes / BlockSize)
}

func (o *owner) wantBlocks(what string, want int) {
	o.t.Helper()
	o.j.now.check(o.t, o.r)
	if got := o.blocksOnDisk(); got != want {
		o.t.Errorf("%s: the files have %d blocks, want %d", what, got, want)
	}
}

func TestAbortedFlattenGivesBackAllButWhatAGuestWrote(t *testing.T) {
	for _, ending := range []events.JobEnding{events.JobCancelled, events.JobFailed} {
		o := largeClone(t, create1(t, vfs.OS(), memDir(t)))
		job := o.log(events.JobCreated{Type: events.JobFlatten, Image: 2})
		o.write(fillBlocks(2, 1, 2, 7))
		o.pull(4)
		o.write(events.Written{Image: 2, Offset: 9*BlockSize + 5, Data: []byte("x")}, events.Discarded{Image: 2, Offset: 17 * BlockSize, Length: BlockSize})
		mustCheckpoint(t, o.r)
		o.pull(2) // a kill leaves these in the file, unknown to the metadata
		o.must(o.r.Close())
		o.r = reopen(t, vfs.OS(), o.r.dir)

		release := o.r.Compactor().PinLayers()
		o.log(events.JobDecided{Job: job, Ending: ending}, events.JobConcluded{Job: job})
		before := o.blocksOnDisk()
		compactAll(t, o.r)
		o.wantBlocks("while a follower copies the layers", before)
		release()

		o.r = o.reopened(o.r)
		compactAll(t, o.r)
		o.wantBlocks(string(ending), parentBlocks+3)
		if o.r = o.reopened(o.r); !o.r.Compactor().Idle() {
			t.Error("it is given back again after each opening")
		}
	}
}

func TestFlattenAfterAGiveBackCopiesEverythingAgain(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), memDir(t)))
	o.pull(4)
	o.r.Compactor().AbandonPull(2)
	compactAll(t, o.r)
	o.wantBlocks("given back", parentBlocks)
	o.pull(8)
	o.wantBlocks("pulled again", 2*parentBlocks)
}

func TestCancelledCommitGivesBackWhatItLifted(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), memDir(t)))
	o.write(fillBlocks(1, 3, 2, 2), snapshotOfFirst(2))
	job := o.log(events.JobCreated{Type: events.JobCommit, Image: 1, Base: 1, Top: 2})
	_, _, _, err := o.r.Compactor().Lift(t.Context(), Commit{Base: 1, Top: 2}, 0, StepBytes)
	o.must(err)
	o.log(events.JobDecided{Job: job, Ending: events.JobCancelled})
	compactAll(t, o.r)
	o.wantBlocks("cancelled", parentBlocks+2)
}

func TestPowerCutAtEveryStepOfAGiveBackLeavesItsCheckpoint(t *testing.T) {
	c := &crasher{t: t, rng: rand.New(rand.NewPCG(1, 2)), dir: newDir(t), every: 1}
	c.crash = vfs.NewCrash(vfs.OS(), c.before)
	o := largeClone(t, create1(t, c.crash, c.dir))
	job := o.log(events.JobCreated{Type: events.JobFlatten, Image: 2})
	o.pull(3)
	o.write(fillBlocks(2, 7, 2, 7))
	o.log(events.JobDecided{Job: job, Ending: events.JobCancelled})
	mustCheckpoint(t, o.r)
	c.r = inTurn(o.r)
	for more := true; more; mustCheckpoint(t, o.r) {
		var err error
		more, err = o.r.Compactor().GiveBack(t.Context())
		o.must(err)
	}
	if len(c.images) == 0 {
		t.Fatal("the power was never cut")
	}
	for _, cut := range c.images {
		r := reopen(t, vfs.OS(), cut.dir)
		if err := errors.Join(o.j.at(o.first, r.Applied().Position).differs(r), r.Close()); err != nil {
			t.Fatalf("a cut at %s: %v", cut.at, err)
		}
	}
}

// smallDisk lets background work fill an owner's files up to so many blocks.
type smallDisk struct {
	owner  *owner
	blocks int
}

func (*smallDisk) Room(diskspace.Use) error { return nil }
func (*smallDisk) Wrote(int)                {}

func (d *smallDisk) SpareBackground() uint64 {
	return uint64(max(d.blocks-d.owner.blocksOnDisk(), 0)) * BlockSize
}

// A replica copies a clone's content only after the flatten has ended at its primary.
func TestCompactionPullsOnlyWhatFits(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), memDir(t)))
	disk := &smallDisk{o, 2*parentBlocks - 1}
	o.r.Compactor().KeepWithin(disk)
	o.write(events.ImageFlattened{Image: 2})
	compactAll(t, o.r)
	o.wantBlocks("one block is lacking", parentBlocks)

	disk.blocks++
	_, err := o.r.Compactor().Compact(t.Context())
	o.must(err)
	o.wantBlocks("it fits, and has begun", parentBlocks+8)
	disk.blocks = parentBlocks
	compactAll(t, o.r)
	compactAll(t, o.r)
	o.wantBlocks("others have taken the room", parentBlocks)

	disk.blocks = 2 * parentBlocks
	compactAll(t, o.r)
	o.wantBlocks("there is room again", 2*parentBlocks)
}

// Merging is how a full disk gets room, so it must not need much.
func TestMergeNeedsRoomForOneStep(t *testing.T) {
	for _, byJob := range []bool{false, true} {
		o := newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, vfs.OS(), memDir(t)), newModel())
		o.write(
			events.ImageCreated{Image: 1, Name: "a", Size: 128 * BlockSize, ObjectSize: 8 * BlockSize},
			fillBlocks(1, 0, 48, 1), snapshotOfFirst(1), fillBlocks(1, 48, 64, 2), events.SnapshotRemoved{Image: 1, Snapshot: 1},
		)
		c := o.r.Compactor()
		c.step = stepSize{bytes: 8 * BlockSize, objects: 1}
		c.KeepWithin(&smallDisk{o, 0})
		for more := true; more; {
			var err error
			if byJob {
				_, more, err = c.Merge(t.Context(), 1)
			} else {
				more, err = c.Compact(t.Context())
			}
			o.must(err)
			if got := o.blocksOnDisk(); got > 112+8 {
				t.Fatalf("by a job %v: the files have grown from 112 to %d blocks", byJob, got)
			}
		}
		if o.wantBlocks("merged", 112); len(o.r.Layers()) != 1 {
			t.Errorf("%d layers are left", len(o.r.Layers()))
		}
	}
}
