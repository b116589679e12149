package store

import (
	"errors"
	"math/rand/v2"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

func TestWhatWasCutOffBeforeTheMomentDoesNotComeBackAfterARestore(t *testing.T) {
	o := ownerOfClone(t)
	o.write(fillBlocks(1, 0, 8, 7))
	point := o.log(events.RestorePointSet{})
	o.write(events.ImageResized{Image: 1, Size: BlockSize + 512})
	o.restoreTo(point, o.j.mark.Position)
	o.write(events.ImageResized{Image: 1, Size: 8 * BlockSize})
	o.checkDurably()
}

func TestCopyThatDroppedTheRestorePointCannotFollowARestore(t *testing.T) {
	o := ownerOfClone(t)
	point := o.log(events.RestorePointSet{})
	follower := create1(t, vfs.OS(), newDir(t))
	copyAll(t, o.r, follower)
	release := follower.Compactor().PinLayers()
	if err := follower.Past().Drop([]events.Position{point}); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("a point goes while its layers are copied: %v", err)
	}
	release()
	o.must(follower.Past().Drop([]events.Position{point}))
	o.restoreTo(point, point)
	if err := replay(follower, o.j.messages); !errors.Is(err, ErrNoRestorePoint) {
		t.Error(err)
	}
}

func TestNoForkInTheMiddleOfARestore(t *testing.T) {
	o := ownerOfClone(t)
	point := o.log(events.RestorePointSet{})
	o.log(events.JobCreated{Type: events.JobRestore, Moment: point})
	o.restoreTo(point, point)
	f, err := o.r.Fork(newDir(t), testIdentity(), point, o.j.mark.Position)
	o.must(err)
	for _, m := range o.j.messages {
		o.must(f.Replay(m))
	}
	if err := f.Arrive(); fault.CodeOf(err) != fault.NotFound {
		t.Error(err)
	}
	o.must(f.Discard())
}

// halfMerged returns the owner of a flattened clone, the last that stands on its parent's layer: a layer that has
// more than the clone's own, and nothing in its last objects.
func halfMerged(t *testing.T) *owner {
	o := newOwner(t, rand.New(rand.NewPCG(1, 1)), create1(t, vfs.OS(), newDir(t)), newModel())
	o.write(
		events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: BlockSize}, fillBlocks(1, 0, 24, 1),
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, events.SnapshotProtected{Image: 1, Snapshot: 1},
		events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, fillBlocks(2, 0, 4, 2), events.ImageFlattened{Image: 2},
	)
	o.r.compactor.step = stepSize{bytes: BlockSize, objects: 1}
	_, err := o.r.Compactor().Compact(t.Context()) // it pulls
	o.must(err)
	o.write(events.SnapshotUnprotected{Image: 1, Snapshot: 1}, events.SnapshotRemoved{Image: 1, Snapshot: 1}, events.ImageRemoved{Image: 1})
	_, err = o.r.Compactor().Compact(t.Context()) // it sinks
	o.must(err)
	return o
}

func (o *owner) pullAll(image events.ImageID) {
	for left := uint64(1); left > 0; {
		var err error
		left, err = o.r.Compactor().Pull(o.t.Context(), image)
		o.must(err)
	}
}

func TestPullTakesBackWhatAMergeHasSunkMeanwhile(t *testing.T) {
	o := halfMerged(t)
	o.pullAll(2)
	o.must(o.j.now.images[2].contentDiffers(imageNamed(t, o.r, "c")))
}

func TestPullKeepsTheVersionsThatAMergeHasHandedDown(t *testing.T) {
	o := halfMerged(t)
	mustCheckpoint(t, o.r)
	o.r = o.reopened(o.r)
	o.pullAll(2)
	o.checkDurably()
}

func TestSharedFilesGoWhenNeitherDirectoryNamesThem(t *testing.T) {
	o := ownerOfClone(t)
	o.log(events.RestorePointSet{})
	clone := o.cloned(o.r)
	o.dropAll()
	o.write(events.ImageRemoved{Image: 1}, events.ImageRemoved{Image: 2})
	compactAll(t, o.r)
	if _, files := diskUsed(t, o.r); files > 0 {
		t.Errorf("the source has %d files left", files)
	}
	clone.checkDurably()
	clone.dropAll()
	clone.checkNothingLeaks()
}

func TestFirstSyncThatLacksALayerHasNoUsableRestorePoint(t *testing.T) {
	o := ownerOfClone(t)
	o.write(fillBlocks(2, 7, 1, 1))
	point := o.log(events.RestorePointSet{})
	o.write(events.ImageRemoved{Image: 2})
	follower := create1(t, smallFiles{vfs.OS(), 16 << 10}, newDir(t))
	copyAll(t, o.r, follower)
	follower = o.reopened(follower)
	if _, err := follower.Fork(newDir(t), testIdentity(), point, point); !errors.Is(err, ErrNoRestorePoint) {
		t.Error(err)
	}
	o.j.now.check(t, follower)
}

func TestForksAreMadeWhileTheSourceGoesOn(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, _ uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, guardingLinks(t), newDir(t)), newModel())
		dir := newDir(t)
		for range 8 {
			at := o.log(events.RestorePointSet{})
			want, forked := o.j.now.forked(at), make(chan error, 1)
			go func() {
				f, err := o.r.Fork(dir, testIdentity(), at, at)
				if err == nil {
					err = errors.Join(f.Arrive(), want.differs(f.replica), f.Discard())
				}
				forked <- err
			}()
			for range 8 {
				o.live()
			}
			if err := <-forked; !errors.Is(err, ErrNoRestorePoint) { // it may be dropped meanwhile
				o.must(err)
			}
		}
	})
}
