package store

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
)

// usageByBlocks finds the uses of a store's blocks one by one, as a read finds a block.
func usageByBlocks(r *Store) (bytes [uses]uint64) {
	var tops [uses][]*layer
	for _, img := range r.catalogue.images {
		tops[ForImage] = append(tops[ForImage], img.active)
	}
	for _, s := range r.catalogue.snapshots {
		tops[ForSnapshot] = append(tops[ForSnapshot], s.layer)
	}
	for _, point := range r.restorePoints.points {
		use := map[bool]Use{true: ForMark, false: ForRestorePoint}[point.Name != ""]
		for _, id := range point.layers() {
			tops[use] = append(tops[use], r.layers.byID[id])
		}
	}
	for _, t := range r.trash.images {
		tops[ForTrash] = append(tops[ForTrash], t.Content.layer)
	}
	type place struct {
		layer *layer
		block uint64
	}
	counted := map[place]bool{}
	for use, layers := range tops {
		for _, top := range layers {
			for at := uint64(0); at < top.size; at += BlockSize {
				index, block := at/top.objectSize, at%top.objectSize/BlockSize
				for l := top; ; l = l.parent {
					o := l.objects.get(index)
					if o != nil && o.blocks.has(block) && !counted[place{l, at}] {
						counted[place{l, at}] = true
						bytes[use] += BlockSize
					}
					if o != nil && (o.blocks.has(block) || o.hidden.has(block)) || block >= l.overlapBlocks(index) {
						break
					}
				}
			}
		}
	}
	return bytes
}

func (o *owner) usage() Usage {
	o.t.Helper()
	u, err := o.r.UsageAndRemovals(o.t.Context())
	o.must(err)
	return u
}

// remove carries out a removal, and returns the bytes by which the layers have shrunk after compaction.
func (o *owner) remove(r Removal) uint64 {
	o.t.Helper()
	before := o.r.Compactor().Used()
	switch r.Use {
	case ForMark:
		o.log(events.RestorePointsDropped{Points: []events.Position{o.r.RestorePoints().Mark(r.Name).Position}})
	case ForTrash:
		o.must(o.r.Trash().Drop(func(t *Trashed) bool { return t.Image.ID == r.Image && t.At == r.Removed }))
	default:
		img, _ := o.r.Image(r.Image)
		for _, s := range img.Snapshots() {
			if r.Use == ForSnapshot && s.Name != r.Snapshot {
				continue
			}
			if s.Protected {
				o.log(events.SnapshotUnprotected{Image: r.Image, Snapshot: s.ID})
			}
			o.log(events.SnapshotRemoved{Image: r.Image, Snapshot: s.ID})
		}
		if r.Use == ForImage {
			o.log(events.ImageRemoved{Image: r.Image})
		}
	}
	compactAll(o.t, o.r)
	return before - o.r.Compactor().Used()
}

func TestEachBlockCountsOnceAndRemovalsFreeWhatWasSaid(t *testing.T) {
	var freed atomic.Uint64
	t.Cleanup(func() {
		if freed.Load() == 0 {
			t.Error("no removal has freed anything")
		}
	})
	eachSeed(t, 12, func(t *testing.T, _ uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel())
		o.must(o.r.Trash().SetRetention(time.Hour))
		for range 80 {
			o.live()
			u := o.usage()
			for use, want := range usageByBlocks(o.r) {
				if got := u.Bytes(Use(use)); got != want {
					t.Fatalf("use %d takes %d bytes, want %d", use, got, want)
				}
			}
		}
		for len(o.j.now.jobs) > 0 {
			o.advanceJob(o.j.now.jobs[0])
		}
		o.must(o.r.Trash().StopRetaining())
		if rng.IntN(2) == 0 { // otherwise they retain most of what is removed
			for _, point := range slices.Clone(o.r.restorePoints.points) {
				if point.Name == "" {
					o.log(events.RestorePointsDropped{Points: []events.Position{point.Position}})
				}
			}
		}
		o.r.compactor.step = defaultStep()
		compactAll(t, o.r)
		for {
			possible := slices.DeleteFunc(o.usage().Removals, func(r Removal) bool { return r.Clones > 0 })
			if len(possible) == 0 {
				return
			}
			r := anyOf(rng, possible)
			if got := o.remove(r); got != r.Bytes {
				t.Fatalf("%+v has freed %d bytes", r, got)
			}
			freed.Add(r.Bytes)
		}
	})
}

func TestWhatAnotherDirectorySharesIsNotFreed(t *testing.T) {
	o := newOwner(t, rand.New(rand.NewPCG(1, 1)), create1(t, vfs.OS(), newDir(t)), newModel())
	o.write(events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: 8 * BlockSize}, fillBlocks(1, 0, 24, 1))
	at := o.log(events.RestorePointSet{Name: "m"})
	o.write(fillBlocks(1, 4, 10, 2))
	if u := o.usage(); u.Bytes(ForMark) != 10*BlockSize || u.Removals[1].Bytes != 10*BlockSize {
		t.Errorf("before the clone: %+v", u)
	}
	f, err := o.r.Fork(newDir(t), cloneIdentity(), at, at)
	o.must(err)
	defer func() { o.must(f.Discard()) }()
	mark := o.usage().Removals[1]
	if got := o.remove(mark); mark.Bytes != 0 || got != 0 {
		t.Errorf("%+v has freed %d bytes", mark, got)
	}
}

func TestUsageOfMoreObjectsThanOneStepCopies(t *testing.T) {
	tier.Medium(t)
	o := newOwner(t, rand.New(rand.NewPCG(1, 1)), create1(t, vfs.OS(), newDir(t)), newModel())
	const objects = copiedObjects + 2*objectsPerPage
	var discards, writes []events.Event // a discard makes objects without the cost of data
	for index := objectsPerPage - 1; index < objects; index += objectsPerPage {
		discards = append(discards, events.Discarded{Image: 1, Offset: uint64(index+1-objectsPerPage) * BlockSize, Length: objectsPerPage * BlockSize})
		writes = append(writes, fillBlocks(1, index, 1, 1))
	}
	o.write(events.ImageCreated{Image: 1, Name: "a", Size: objects * BlockSize, ObjectSize: BlockSize})
	o.write(discards...)
	o.write(writes...)
	o.write(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	o.write(writes[1:]...)
	if u, n := o.usage(), uint64(len(writes)); u.Bytes(ForImage) != n*BlockSize || u.Bytes(ForSnapshot) != (n-1)*BlockSize {
		t.Errorf("%+v", u)
	}
	o.must(o.r.Close())
	if _, err := o.r.Usage(t.Context()); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}
