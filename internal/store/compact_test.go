package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// diskUsed returns how many bytes the layers' data files take on the disk, and how many there are. It demands that no
// checksums outlive their data.
func diskUsed(t *testing.T, r *Store) (bytes uint64, files int) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(r.dir, layersFolder, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if layer, _, ok := strings.Cut(name, checksumSuffix); ok {
			if !slices.Contains(names, layer+layerSuffix) {
				t.Errorf("%s is left without its data", name)
			}
			continue
		}
		files++
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		bytes += uint64(info.Sys().(*syscall.Stat_t).Blocks) * 512
	}
	return bytes, files
}

func compactAll(t *testing.T, r *Store) {
	t.Helper()
	if r.Recovering() {
		t.Fatal("a store that recovers does not compact")
	}
	for steps := 0; ; steps++ {
		more, err := r.Compactor().Compact(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if !more {
			break
		}
		if steps > 10000 {
			t.Fatal("compaction does not end")
		}
	}
	mustCheckpoint(t, r)
}

// fillBlocks returns an event that writes n blocks of a value.
func fillBlocks(image events.ImageID, from, n int, value byte) events.Event {
	data := make([]byte, n*BlockSize)
	for i := range data {
		data[i] = value
	}
	return events.Written{Image: image, Offset: uint64(from) * BlockSize, Data: data}
}

// TestSpaceComesBack removes snapshots from the middle, the end and the start of a chain, and flattens a clone. Data
// that are no longer visible leave the disk.
func TestSpaceComesBack(t *testing.T) {
	tier.Medium(t)
	j := newJournal(nil)
	j.claim(1)
	one := []events.ImageID{1}
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 4 << 20, ObjectSize: 64 << 10})
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	for i := range 4 { // each layer holds 48 blocks of its own, 32 of which the next one covers
		j.batch(fillBlocks(1, 16*i, 48, byte(i+1)))
		j.batch(events.SnapshotsCreated{Name: string(rune('a' + i)), First: events.SnapshotID(i + 1), Images: one})
	}
	j.batch(events.SnapshotProtected{Image: 1, Snapshot: 4}, events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 4})
	j.batch(fillBlocks(2, 0, 8, 99))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	expect := func(what string, blocks, files int) {
		t.Helper()
		compactAll(t, r)
		j.now.check(t, r)
		if used, n := diskUsed(t, r); used != uint64(blocks)*BlockSize || n != files {
			t.Errorf("%s: %d blocks in %d files, not %d in %d", what, used/BlockSize, n, blocks, files)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, vfs.OS(), r.dir)
		j.now.check(t, r)
	}
	expect("four snapshots and a clone", 4*48+8, 5)
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 2}))
	expect("without the middle one", 4*48+8-32, 4)
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}))
	expect("without the oldest one", 4*48+8-32-48+16, 3)
	mustApply(t, r, j.batch(events.ImageFlattened{Image: 2}))
	expect("the clone on its own", 80+48+96, 3)
	mustApply(t, r, j.batch(events.SnapshotUnprotected{Image: 1, Snapshot: 4}, events.SnapshotRemoved{Image: 1, Snapshot: 4},
		events.SnapshotRemoved{Image: 1, Snapshot: 3}))
	expect("no snapshot at all", 2*96, 2)
}

// TestPull copies a clone's content before it is flattened: its parent may go then at once.
func TestPull(t *testing.T) {
	j, r := withSnapshots(t)
	for {
		left, err := r.Compactor().Pull(t.Context(), 2)
		if err != nil {
			t.Fatal(err)
		}
		j.now.check(t, r)
		if left == 0 {
			break
		}
	}
	if img := imageNamed(t, r, "c"); img.active.parent != nil {
		t.Error("the clone still stands on its parent's layer")
	}
	if _, err := r.Compactor().Pull(t.Context(), 9); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("pull of nothing: %v", err)
	}
	mustApply(t, r, j.batch(events.ImageFlattened{Image: 2}, events.SnapshotUnprotected{Image: 1, Snapshot: 2},
		events.SnapshotRemoved{Image: 1, Snapshot: 2}, events.SnapshotRemoved{Image: 1, Snapshot: 1}, events.ImageRemoved{Image: 1}))
	j.now.check(t, r)
	mustCheckpoint(t, r)
	if _, files := diskUsed(t, r); files != 1 {
		t.Errorf("%d files are left, not the clone's", files)
	}
}

func TestHoldCompaction(t *testing.T) {
	j, r := withSnapshots(t)
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}))
	release, again := r.Compactor().PinLayers(), r.Compactor().PinLayers()
	layers := len(r.Layers())
	for _, let := range []func(){func() {}, release, release} {
		let() // twice is once
		if more, err := r.Compactor().Compact(t.Context()); more || err != nil || len(r.Layers()) != layers {
			t.Fatalf("compaction under a hold: %v, %v", more, err)
		}
	}
	if _, err := r.Compactor().Pull(t.Context(), 2); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("pull under a hold: %v", err)
	}
	again()
	compactAll(t, r)
	if got := len(r.Layers()); got != layers-1 {
		t.Errorf("%d layers are left of %d", got, layers)
	}
}

// TestDeepChain reads and writes through 200 snapshots, and merges them all.
func TestDeepChain(t *testing.T) {
	tier.Medium(t)
	const depth, blocks = 200, 64
	j := newJournal(rand.New(rand.NewPCG(1, 20)).IntN)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: blocks * BlockSize, ObjectSize: 8 * BlockSize})
	for i := range depth {
		j.batch(j.io(), events.SnapshotsCreated{Name: fmt.Sprintf("s%d", i), First: events.SnapshotID(i + 1), Images: []events.ImageID{1}})
	}
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	j.now.check(t, r)
	mustCheckpoint(t, r)
	for i := range depth {
		if i != depth/2 {
			mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: events.SnapshotID(i + 1)}))
		}
	}
	compactAll(t, r)
	j.now.check(t, r)
	if got := len(r.Layers()); got != 2 {
		t.Errorf("%d layers are left, not 2", got)
	}
}

// TestConcurrentStructure lets readers watch an image, a clone and snapshots while layers
// come, go and merge: what a snapshot holds never changes, an image never goes back.
func TestConcurrentStructure(t *testing.T) {
	const blocks, rounds = 8, 120
	j := newJournal(rand.New(rand.NewPCG(1, 21)).IntN)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: blocks * BlockSize, ObjectSize: 2 * BlockSize})
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	img, _ := r.Image(1)
	done := make(chan struct{})
	var others sync.WaitGroup
	for i := range uint64(2) {
		others.Go(func() { watch(t, r, img, rand.New(rand.NewPCG(i, 22)), done) })
	}
	others.Go(func() { watchSnapshots(t, img, done) })
	others.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			if _, err := r.Compactor().Compact(t.Context()); err != nil {
				t.Error(err)
				return
			}
		}
	})
	value := func(n uint64) []byte {
		var data []byte
		for range blocks * BlockSize / 8 {
			data = binary.BigEndian.AppendUint64(data, n)
		}
		return data
	}
	for n := range uint64(rounds) {
		id := events.SnapshotID(n + 1)
		mustApply(t, r, j.batch(
			events.Written{Image: 1, Data: value(n + 1)},
			events.SnapshotsCreated{Name: "s", First: id, Images: []events.ImageID{1}},
			events.SnapshotRenamed{Image: 1, Snapshot: id, Name: fmt.Sprintf("t%d", n)},
		))
		mustApply(t, r, j.batch(events.Written{Image: 1, Offset: n % blocks * BlockSize, Data: value(n + 2)[:BlockSize]}))
		if n >= 3 {
			mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: id - 3}))
		}
	}
	close(done)
	others.Wait()
	j.now.check(t, r)
}

// watchSnapshots reads snapshots, all blocks of which have one value, until done.
func watchSnapshots(t *testing.T, img *Image, done <-chan struct{}) {
	p := make([]byte, img.Size())
	for {
		select {
		case <-done:
			return
		default:
		}
		for _, info := range img.Snapshots() {
			s, ok := img.Snapshot(info.Name)
			if !ok {
				continue
			}
			if _, err := s.ReadAt(p, 0); err != nil {
				continue // removed
			}
			if _, err := s.Extents(0, s.Size()); err != nil {
				continue
			}
			want := blockValue(t, p[:BlockSize])
			for b := BlockSize; b < len(p); b += BlockSize {
				if got := blockValue(t, p[b:][:BlockSize]); got != want {
					t.Errorf("snapshot %q holds %d and %d", info.Name, want, got)
					return
				}
			}
		}
	}
}

// TestCompactionWithoutSpace fails the copy of a step: the store goes on, and a later step
// finds what the failed one left.
func TestCompactionWithoutSpace(t *testing.T) {
	j, r := withSnapshots(t)
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}, events.ImageFlattened{Image: 2}))
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(vfstest.OpWrite, 1, errInjected)), r.dir)
	more, err := true, error(nil)
	for more && err == nil { // the first step has nothing to copy
		more, err = r.Compactor().Compact(t.Context())
	}
	if !errors.Is(err, errInjected) {
		t.Fatalf("compaction without space: %v", err)
	}
	j.now.check(t, r)
	mustApply(t, r, j.batch(events.Written{Image: 1, Data: []byte("goes on")}))
	compactAll(t, r)
	j.now.check(t, r)
	if got := len(r.Layers()); got != 3 {
		t.Errorf("%d layers are left, not 3", got)
	}
}

// TestPullAfterAPartOfAMerge kills a store that has moved an object of a clone's lowest
// layer up and then pulled at the same place from the parent's: as the last checkpoint has
// it the object is still in the lowest layer.
func TestPullAfterAPartOfAMerge(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "a", Size: 64 << 10, ObjectSize: 16 << 10}, fillBlocks(1, 0, 16, 1),
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, events.SnapshotProtected{Image: 1, Snapshot: 1},
		events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, fillBlocks(2, 0, 1, 2), fillBlocks(2, 4, 1, 2),
		events.SnapshotsCreated{Name: "t", First: 2, Images: []events.ImageID{2}}, fillBlocks(2, 8, 8, 3),
		events.SnapshotRemoved{Image: 2, Snapshot: 2},
	)
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	r.compactor.step.objects = 1
	if more, err := r.Compactor().Compact(t.Context()); !more || err != nil {
		t.Fatalf("%v, %v", more, err)
	}
	if _, err := r.Compactor().Pull(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	j.now.check(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), r.dir)
	j.now.check(t, r)
}

// TestMergeUnderWrites takes steps while more is written to the upper layer than one moves:
// what is not written to moves, however much lies before it, and then there is nothing to
// do at once. When the writes end, so does the merge.
func TestMergeUnderWrites(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "a", Size: 64 << 10, ObjectSize: 4 << 10}, fillBlocks(1, 0, 16, 1),
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, fillBlocks(1, 0, 8, 2),
		events.SnapshotRemoved{Image: 1, Snapshot: 1},
	)
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	mustApply(t, r, j.batch(fillBlocks(1, 0, 4, 3)))
	r.compactor.step = stepSize{bytes: BlockSize, objects: 2}
	step := func() bool {
		r.core.applying.Lock()
		defer r.core.applying.Unlock()
		again, err := r.compactor.mergeStep(r.layers.byID[1], r.layers.byID[2])
		if err != nil {
			t.Fatal(err)
		}
		return again
	}
	for i := range 4 {
		if !step() {
			t.Fatalf("the merge waits after %d steps", i)
		}
	}
	for range 2 {
		if used := r.layers.byID[2].used; step() || used != 4 {
			t.Errorf("%d blocks left, and more to do at once", used)
		}
	}
	compactAll(t, r)
	if len(r.layers.byID) != 1 {
		t.Errorf("%d layers", len(r.layers.byID))
	}
	j.now.check(t, r)
}

// TestReadsOfACloneWhileItsLayersMerge replaces the parent of a clone's layer during reads, which must not be affected.
func TestReadsOfACloneWhileItsLayersMerge(t *testing.T) {
	j, one := newJournal(nil), []events.ImageID{1}
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "a", Size: 4 << 20, ObjectSize: 64 << 10}, fillBlocks(1, 0, 48, 1),
		events.SnapshotsCreated{Name: "s", First: 1, Images: one}, fillBlocks(1, 16, 16, 2),
		events.SnapshotsCreated{Name: "t", First: 2, Images: one}, events.SnapshotProtected{Image: 1, Snapshot: 2},
		events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 2}, fillBlocks(2, 0, 8, 9),
		events.SnapshotRemoved{Image: 1, Snapshot: 1},
	)
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	img := imageNamed(t, r, "c")
	want, before := make([]byte, img.Size()), img.active.parent
	if _, err := img.ReadAt(want, 0); err != nil {
		t.Fatal(err)
	}
	done, reading := make(chan struct{}), sync.WaitGroup{}
	reading.Go(func() {
		p := make([]byte, img.Size())
		for {
			if _, err := img.ReadAt(p, 0); err != nil || !bytes.Equal(p, want) {
				t.Errorf("the clone changes while layers merge: %v", err)
				return
			}
			select {
			case <-done:
				return
			default:
			}
		}
	})
	compactAll(t, r)
	close(done)
	reading.Wait()
	if img.active.parent == before {
		t.Error("no layer was replaced: the test tests nothing")
	}
	j.now.check(t, r)
}

// TestIdleCopyLosesItsMergedFiles: when nothing is applied any more, only compaction takes checkpoints.
func TestIdleCopyLosesItsMergedFiles(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 4 << 20, ObjectSize: 64 << 10}, fillBlocks(1, 0, 8, 1))
	j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, fillBlocks(1, 8, 16, 2))
	j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1})
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	err := replay(r, j.messages)
	for more := true; more && err == nil; {
		more, err = r.Compactor().Compact(t.Context())
	}
	if used, files := diskUsed(t, r); err != nil || used != 24*BlockSize || files != 1 {
		t.Errorf("%d blocks in %d files, %v", used/BlockSize, files, err)
	}
}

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
		o := largeClone(t, create1(t, vfs.OS(), sitetest.MemoryFolder(t)))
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

// Pull is [Compactor.PullBytes] with steps of the usual size.
func (c *Compactor) Pull(ctx context.Context, image events.ImageID) (left uint64, err error) {
	_, left, err = c.PullBytes(ctx, image, StepBytes)
	return left, err
}

// abandonPull makes compaction free the data that were pulled into a clone, as an aborted job does.
func abandonPull(c *Compactor, image events.ImageID) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	c.jobs.addSurplus(surplus{Image: image})
}

func TestFlattenAfterAGiveBackCopiesEverythingAgain(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), sitetest.MemoryFolder(t)))
	o.pull(4)
	abandonPull(o.r.Compactor(), 2)
	compactAll(t, o.r)
	o.wantBlocks("given back", parentBlocks)
	o.pull(8)
	o.wantBlocks("pulled again", 2*parentBlocks)
}

func TestCancelledCommitGivesBackWhatItLifted(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), sitetest.MemoryFolder(t)))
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
	c.crash = vfstest.NewCrash(vfs.OS(), c.before)
	o := largeClone(t, create1(t, c.crash, c.dir))
	job := o.log(events.JobCreated{Type: events.JobFlatten, Image: 2})
	o.pull(3)
	o.write(fillBlocks(2, 7, 2, 7))
	o.log(events.JobDecided{Job: job, Ending: events.JobCancelled})
	mustCheckpoint(t, o.r)
	c.r = inTurn(o.r)
	for more := true; more; mustCheckpoint(t, o.r) {
		var err error
		more, err = o.r.Compactor().FreeSurplus(t.Context())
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

func (*smallDisk) Check(diskspace.Use) error { return nil }
func (*smallDisk) Wrote(int)                 {}

func (d *smallDisk) SpareBackground() uint64 {
	return uint64(max(d.blocks-d.owner.blocksOnDisk(), 0)) * BlockSize
}

// A replica copies a clone's content only after the flatten has ended at its primary.
func TestCompactionPullsOnlyWhatFits(t *testing.T) {
	o := largeClone(t, create1(t, vfs.OS(), sitetest.MemoryFolder(t)))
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
		o := newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, vfs.OS(), sitetest.MemoryFolder(t)), newModel())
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
