package store

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

// syncedBlocks is the size of the image, and of its only object, in the tests of this file.
const syncedBlocks = 4

// blocksFilledWith returns a block for each of some bytes.
func blocksFilledWith(fill ...byte) (p []byte) {
	for _, b := range fill {
		p = append(p, bytes.Repeat([]byte{b}, BlockSize)...)
	}
	return p
}

// syncSource returns a store with one image, whose blocks hold the bytes 1 to 4 before some further events.
func syncSource(t *testing.T, further ...events.Event) (*Store, *journal) {
	t.Helper()
	j := newJournal(nil)
	j.claim(1)
	j.batch(append([]events.Event{
		events.ImageCreated{Image: 1, Name: "a", Size: syncedBlocks * BlockSize, ObjectSize: syncedBlocks * BlockSize},
		events.Written{Image: 1, Data: blocksFilledWith(1, 2, 3, 4)},
	}, further...)...)
	source := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, source)
	return source, j
}

// spoilInFirstLayer changes a byte of a block, but not its checksum.
func spoilInFirstLayer(t *testing.T, st *Store, block uint64) {
	t.Helper()
	if err := st.layers.byID[1].writeFile(block*BlockSize+100, []byte{0xff}); err != nil {
		t.Fatal(err)
	}
}

// syncedFrom fills a new store from a source that is idle. edit may change each object on its way.
func syncedFrom(t *testing.T, source *Store, edit func(*ObjectCopy)) *Store {
	t.Helper()
	follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
	err := follower.BeginSync(startOf(t, source))
	for _, l := range source.Layers() {
		c, copyErr := source.Reader().CopyObject(l.ID, 0, nil)
		edit(&c)
		err = errors.Join(err, copyErr, follower.InstallObject(l.ID, 0, c))
	}
	if err := errors.Join(err, follower.EndSync(source.Applied().Position, source.Applied().Position)); err != nil {
		t.Fatal(err)
	}
	return follower
}

// demandStates checks the good and the bad blocks of the first layer.
func demandStates(t *testing.T, st *Store, good, bad []uint64) {
	t.Helper()
	c, err := st.Reader().CopyObject(1, 0, nil)
	if err != nil || !slices.Equal(slices.Collect(c.Good.All()), good) || !slices.Equal(slices.Collect(c.Bad.All()), bad) {
		t.Errorf("good %b, bad %b, %v; want blocks %v and %v", c.Good, c.Bad, err, good, bad)
	}
}

func TestFirstSyncCarriesTheStatesOfBlocks(t *testing.T) {
	first, _ := syncSource(t)
	source := syncedFrom(t, first, func(c *ObjectCopy) { c.Good = BlockRange(0, 3) })
	spoilInFirstLayer(t, source, 1)
	follower := syncedFrom(t, source, func(*ObjectCopy) {})
	if err := follower.Close(); err != nil {
		t.Fatal(err)
	}
	follower = reopen(t, vfs.OS(), follower.dir)
	if damage := follower.Integrity().Damaged(); len(damage) != 1 || !slices.Equal(damage[0].Blocks, BlockRange(1, 2)) {
		t.Errorf("before any read the new copy knows %+v", damage)
	}
	demandStates(t, follower, []uint64{0, 2}, []uint64{1})
	img, _ := follower.Image(1)
	p := make([]byte, 2*BlockSize)
	if _, err := img.ReadAt(p, 0); !errors.Is(err, syscall.EIO) {
		t.Errorf("a read of the bad block: %v", err)
	}
	if _, err := img.ReadAt(p, 2*BlockSize); err != nil || !bytes.Equal(p, blocksFilledWith(3, 4)) {
		t.Errorf("a read of a good and an unproven block: %v", err)
	}
}

func TestObjectsWithoutStatesArriveUnproven(t *testing.T) {
	source, _ := syncSource(t)
	follower := syncedFrom(t, source, func(c *ObjectCopy) { c.Good = nil })
	demandStates(t, follower, nil, nil)
	if got := follower.Integrity().Totals().UnprovenBytes; got != syncedBlocks*BlockSize {
		t.Errorf("%d bytes are unproven", got)
	}
}

// An interrupted merge leaves garbage in the blocks of a lower layer that the upper one covers.
func TestGarbageThatNothingShowsIsNoDamage(t *testing.T) {
	source, j := syncSource(t,
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}},
		events.Written{Image: 1, Offset: BlockSize, Data: blocksFilledWith(9)},
		events.SnapshotRemoved{Image: 1, Snapshot: 1},
	)
	spoilInFirstLayer(t, source, 1)
	for _, st := range []*Store{source, syncedFrom(t, source, func(*ObjectCopy) {})} {
		j.now.check(t, st)
		if damage, errs := st.Integrity().Damaged(), st.Reader().ReadErrors(); len(damage) > 0 || errs > 0 {
			t.Errorf("damage %+v, %d failed reads", damage, errs)
		}
	}
}

func TestStatesThatContradictEachOtherAreRefused(t *testing.T) {
	source, _ := syncSource(t)
	follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
	if err := follower.BeginSync(startOf(t, source)); err != nil {
		t.Fatal(err)
	}
	for what, edit := range map[string]func(*ObjectCopy){
		"good and bad":           func(c *ObjectCopy) { c.Bad, c.Expected = BlockRange(0, 1), make([]byte, expectedSize) },
		"bad without a checksum": func(c *ObjectCopy) { c.Good, c.Bad = nil, BlockRange(0, 1) },
		"bad but not allocated":  func(c *ObjectCopy) { c.Bad, c.Expected = BlockRange(70, 71), make([]byte, expectedSize) },
	} {
		c, err := source.Reader().CopyObject(1, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		edit(&c)
		for _, err := range []error{c.RepairFrom(ObjectCopy{}, 0, true), follower.InstallObject(1, 0, c)} {
			if fault.CodeOf(err) != fault.Corrupt {
				t.Errorf("%s: %v", what, err)
			}
		}
	}
}

func TestOwnBlocksRepairACopyOnlyIfTheyAreTheSame(t *testing.T) {
	for what, c := range map[string]struct {
		own                        byte // the source's block had 2
		good, sameVersion, sumLost bool
		repaired                   bool
	}{
		"good, of the same version":     {own: 2, good: true, sameVersion: true, sumLost: true, repaired: true},
		"matches the checksum":          {own: 2, repaired: true},
		"good, of another version":      {own: 7, good: true},
		"equal, but nothing proves it":  {own: 2, good: true, sumLost: true},
		"unproven, of the same version": {own: 2, sameVersion: true, sumLost: true},
	} {
		source, _ := syncSource(t)
		spoilInFirstLayer(t, source, 1)
		sent, err := source.Reader().CopyObject(1, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		if c.sumLost {
			clear(sent.Expected)
		}
		local := ObjectCopy{Blocks: BlockRange(1, 3), Data: blocksFilledWith(c.own, 3)}
		if c.good {
			local.Good = local.Blocks
		}
		sent.OmitKnown(local.Blocks, AppendDigests(nil, local.Data))
		if err := errors.Join(sent.RestoreOmitted(local), sent.RepairFrom(local, 0, c.sameVersion)); err != nil {
			t.Fatal(err)
		}
		if whole := bytes.Equal(sent.Data, blocksFilledWith(1, 2, 3, 4)); whole != c.repaired || sent.Good.Has(1) != whole || sent.Bad.Has(1) == whole {
			t.Errorf("%s: whole %v, good %b, bad %b", what, whole, sent.Good, sent.Bad)
		}
	}
}

// The power is cut before each operation on the follower's files. Its object is copied after some of the partial writes
// that it then replays.
func TestFirstSyncRaisesNoAlarmAfterAPowerCut(t *testing.T) {
	source, j := syncSource(t)
	start, rng := startOf(t, source), rand.New(rand.NewPCG(3, 4))
	scribble := func() {
		for range 6 {
			data := bytes.Repeat([]byte{byte(rng.Uint32())}, 1+rng.IntN(BlockSize))
			mustApply(t, source, j.batch(events.Written{Image: 1, Offset: rng.Uint64N(3 * BlockSize), Data: data}))
		}
	}
	scribble()
	copied, err := source.Reader().CopyObject(1, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	scribble()
	reach := source.Applied().Position
	mustApply(t, source, j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}))
	scribble()
	resume := func(st *Store) (err error) {
		if st.Applied() == (events.Mark{}) {
			err = st.BeginSync(start)
		}
		if _, done := st.Synced(1, 0); !done {
			err = errors.Join(err, st.InstallObject(1, 0, copied))
		}
		if st.Syncing() {
			err = errors.Join(err, st.EndSync(reach, reach))
		}
		for i := range j.messages {
			if err = errors.Join(err, replay(st, j.messages[:i+1])); i%5 == 0 {
				mustCheckpoint(t, st)
			}
		}
		return err
	}
	for _, image := range powerCutsOf(t, rng, resume) {
		st := reopen(t, vfs.OS(), image)
		if err := resume(st); err != nil {
			t.Fatal(err)
		}
		st.FinishRecovery()
		j.now.check(t, st)
		if damage, errs := st.Integrity().Damaged(), st.Reader().ReadErrors(); len(damage) > 0 || errs > 0 {
			t.Fatalf("damage %+v, %d failed reads", damage, errs)
		}
	}
}

// powerCutsOf runs work on a new store, and returns a folder for a power cut before each operation on its files.
func powerCutsOf(t *testing.T, rng *rand.Rand, work func(*Store) error) (images []string) {
	t.Helper()
	var crash *vfstest.Crash
	dir, working := filepath.Join(sitetest.MemoryFolder(t), "follower"), false
	crash = vfstest.NewCrash(vfs.OS(), func(vfstest.Op) {
		if working {
			images = append(images, filepath.Join(sitetest.MemoryFolder(t), "cut"))
			if err := crash.Image(dir, images[len(images)-1], rng); err != nil {
				t.Error(err)
			}
		}
	})
	st := inTurn(create1(t, crash, dir))
	working = true
	err := work(st)
	if working = false; err != nil || len(images) == 0 {
		t.Fatalf("%d power cuts, %v", len(images), err)
	}
	return images
}
