package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

// specimen is a store whose image 1 has 8 blocks of data in one object, followed by holes.
type specimen struct {
	*owner
	fail func(vfstest.Op) error // makes operations on files fail; may be nil
}

func newSpecimen(t *testing.T) *specimen {
	t.Helper()
	s := &specimen{}
	fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if s.fail == nil {
			return nil
		}
		return s.fail(op)
	})
	s.owner = newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, fsys, newDir(t)), newModel())
	s.write(events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: 16 * BlockSize}, fillBlocks(1, 0, 8, 1))
	mustCheckpoint(t, s.r)
	return s
}

func (s *specimen) image(id events.ImageID) *Image {
	img, _ := s.r.Image(id)
	return img
}

func (s *specimen) overwrite(name string, off uint64, data []byte) {
	s.t.Helper()
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	s.must(err)
	_, err = f.WriteAt(data, int64(off))
	s.must(errors.Join(err, f.Close()))
}

// alter changes a byte of each of some blocks in the data file with a number.
func (s *specimen) alter(file uint32, blocks ...uint64) {
	s.t.Helper()
	for _, block := range blocks {
		s.overwrite(layerPath(s.r.dir, file), block*BlockSize+100, []byte{0xee})
	}
}

// restart closes the store without a checkpoint, calls between, and opens it again.
func (s *specimen) restart(between func()) {
	s.t.Helper()
	s.must(s.r.Close())
	if between != nil {
		between()
	}
	s.r = reopen(s.t, s.r.files.FS, s.r.dir)
}

// recover replays the journal.
func (s *specimen) recover() {
	s.t.Helper()
	s.apply()
	s.r.FinishRecovery()
}

// wantStates compares the first blocks that an image shows with letters: good, unproven, provisional, Bad, and - for a
// hole. It also demands that reads fail for exactly the bad ones, and that the good ones are right.
func (s *specimen) wantStates(id events.ImageID, want string) {
	s.t.Helper()
	img, checks := s.image(id), make([]BlockCheck, len(want))
	s.must(img.active.inspectShown(0, 0, make([]byte, len(want)*BlockSize), checks))
	got := ""
	for i, c := range checks {
		if c.Provisional {
			got += "p"
		} else {
			got += string("guB-"[c.State])
		}
		p := make([]byte, min(BlockSize, int(img.Size())-i*BlockSize))
		_, err := img.ReadAt(p, int64(i*BlockSize))
		if (err != nil) != (c.State == BlockBad) || c.State == BlockGood && !bytes.Equal(p, s.j.now.images[id].data[i*BlockSize:][:len(p)]) {
			s.t.Errorf("block %d is %s, and reads as %x: %v", i, got[i:], p[:8], err)
		}
	}
	if got != want {
		s.t.Errorf("the blocks of image %d are %s, not %s", id, got, want)
	}
}

// wantKnown demands that exactly some blocks of image 1 are known to be damaged. It reads nothing.
func (s *specimen) wantKnown(want ...uint64) {
	s.t.Helper()
	var got BlockSet
	for _, d := range s.r.Integrity().DamagedIn(View{Image: 1}, 0, s.image(1).Size()) {
		got = got.Union(d.Blocks)
	}
	if !slices.Equal(slices.Collect(got.All()), want) {
		s.t.Errorf("blocks %v are known to be damaged, not %v", slices.Collect(got.All()), want)
	}
}

// partOf returns a write to a part of a block of image 1.
func partOf(block uint64) events.Event {
	return events.Written{Image: 1, Offset: block*BlockSize + 512, Data: []byte("part")}
}

func failing(kind vfstest.OpKind, suffix string, err error) func(vfstest.Op) error {
	return func(op vfstest.Op) error {
		if op.Kind == kind && strings.HasSuffix(op.Name, suffix) {
			return err
		}
		return nil
	}
}

func TestReadNamesJustTheBadBlocks(t *testing.T) {
	s := newSpecimen(t)
	s.alter(1, 2, 5)
	p := make([]byte, 8*BlockSize)
	_, err := s.image(1).ReadAt(p, 0)
	var bad *BadBlockError
	if !errors.As(err, &bad) || bad.Layer != 1 || !slices.Equal(bad.Blocks, []uint64{2, 5}) || !errors.Is(err, syscall.EIO) || fault.CodeOf(err) == fault.Corrupt {
		t.Fatalf("read: %v", err)
	}
	if bytes.Contains(p, []byte{0xee}) {
		t.Error("the buffer holds the wrong bytes")
	}
	if _, err := s.image(1).ReadAt(p[:10], 2*BlockSize+3000); !errors.As(err, &bad) {
		t.Errorf("read of an unaltered part of a bad block: %v", err)
	}
	s.wantKnown(2, 5)
	s.wantStates(1, "ggBggBgg-")

	s.r.Stage(s.j.batch(partOf(2)))
	if _, err := s.image(1).ReadAt(p[:4], 2*BlockSize+512); err != nil || string(p[:4]) != "part" {
		t.Errorf("staged data read as %q: %v", p[:4], err)
	}
}

func TestCheckedReadsAllocateNothing(t *testing.T) {
	img, p := newSpecimen(t).image(1), make([]byte, 4*BlockSize)
	if n := testing.AllocsPerRun(100, func() { _, _ = img.ReadAt(p, BlockSize) }); n > 0 {
		t.Errorf("a read allocates %v times", n)
	}
}

func TestKindsOfDamage(t *testing.T) {
	sums := func(s *specimen) string { return checksumPath(s.r.dir, 1) }
	for want, damage := range map[string]func(s *specimen){
		"gBgggggg": func(s *specimen) { s.overwrite(layerPath(s.r.dir, 1), BlockSize, make([]byte, BlockSize)) },
		"ggBBgggg": func(s *specimen) { s.overwrite(sums(s), 2*checksumSize, make([]byte, 2*checksumSize)) },
		"ggggggBB": func(s *specimen) { s.must(os.Truncate(layerPath(s.r.dir, 1), 6*BlockSize+1)) },
		"BBBBBBBB": func(s *specimen) { s.must(os.Truncate(sums(s), 0)) },
		"gggggggB": func(s *specimen) { // a block that has moved with its checksum
			s.overwrite(sums(s), 7*checksumSize, binary.LittleEndian.AppendUint32(nil, uint32(ChecksumOf(0, bytes.Repeat([]byte{1}, BlockSize)))))
		},
	} {
		s := newSpecimen(t)
		s.restart(func() { damage(s) })
		s.wantStates(1, want)
	}
}

func TestOnlyAWholeOverwriteCuresABadBlock(t *testing.T) {
	s := newSpecimen(t)
	s.alter(1, 0, 1, 2, 3, 4, 5, 6, 7)
	s.write(partOf(0), events.Zeroed{Image: 1, Offset: BlockSize, Length: 512}, events.Discarded{Image: 1, Offset: 2 * BlockSize, Length: 512})
	s.wantKnown(0, 1, 2)
	s.wantStates(1, "BBBBBBBB")
	s.write(fillBlocks(1, 0, 1, 2), events.Zeroed{Image: 1, Offset: BlockSize, Length: BlockSize}, events.Discarded{Image: 1, Offset: 2 * BlockSize, Length: BlockSize},
		events.PatternWritten{Image: 1, Offset: 4*BlockSize - 2, Length: BlockSize + 4, Pattern: []byte("ab")})
	s.wantKnown(3, 5, 6, 7)
	s.wantStates(1, "gg-BgBBB")

	s.write(events.ImageResized{Image: 1, Size: 6*BlockSize + 512})
	s.wantStates(1, "gg-BgBB")
	s.write(events.Written{Image: 1, Offset: 6 * BlockSize, Data: make([]byte, 512)}) // all that the image has of the block
	s.wantKnown(3, 5)
	s.wantStates(1, "gg-BgBg")
}

func TestPartialWriteOntoAnUnreadableBlockGoesOn(t *testing.T) {
	s := newSpecimen(t)
	s.fail = failing(vfstest.OpRead, layerSuffix, syscall.EIO)
	s.write(partOf(1))
	s.fail = nil
	s.wantKnown(1)
	s.wantStates(1, "gBgg")
}

// mix makes block 1 bad and block 2 unproven in the active layer of image 1.
func (s *specimen) mix() {
	l := s.image(1).active
	s.alter(l.number, 1)
	s.must(l.setChecksums(0, 2, []Checksum{noChecksum}, writeNow))
	l.markUnproven(l.objects.get(0), 0, l.objects.only(2))
}

func TestPartialWritesCarryTheStateUp(t *testing.T) {
	s := newSpecimen(t)
	s.mix()
	s.write(snapshotOfFirst(1))
	for range 2 {
		s.write(partOf(0), partOf(1), partOf(2), partOf(8))
		s.wantKnown(1)
		s.wantStates(1, "gBugggggg")
	}
	mustCheckpoint(t, s.r)
	s.restart(nil)
	s.wantKnown(1)
	s.wantStates(1, "gBugggggg")
	s.write(fillBlocks(1, 1, 2, 9))
	if s.wantStates(1, "gggg"); s.image(1).active.unproven != 0 {
		t.Error("an overwritten block is unproven")
	}
}

func TestCompactionCarriesStates(t *testing.T) {
	removed := events.SnapshotRemoved{Image: 1, Snapshot: 1}
	for name, work := range map[string]func(s *specimen){
		"up": func(s *specimen) { s.mix(); s.write(snapshotOfFirst(1), fillBlocks(1, 16, 12, 3), removed) },
		"down": func(s *specimen) {
			s.write(fillBlocks(1, 16, 12, 3), snapshotOfFirst(1), fillBlocks(1, 0, 4, 1))
			s.mix()
			s.write(removed)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSpecimen(t)
			work(s)
			compactAll(t, s.r)
			s.restart(nil)
			s.wantKnown(1)
			s.wantStates(1, "gBuggggg")
			sum := make([]Checksum, 1)
			s.must(s.image(1).active.readChecksums(0, 1, sum))
			if len(s.r.Layers()) != 1 || sum[0] != ChecksumOf(1, bytes.Repeat([]byte{1}, BlockSize)) {
				t.Errorf("%d layers are left, and the bad block has the checksum %#x", len(s.r.Layers()), sum[0])
			}
		})
	}
	s := newSpecimen(t)
	s.mix()
	s.write(snapshotOfFirst(1))
	s.write(events.SnapshotProtected{Image: 1, Snapshot: 1}, events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, events.ImageFlattened{Image: 2})
	compactAll(t, s.r)
	if s.wantStates(2, "gBuggggg"); s.image(2).active.parent != nil {
		t.Error("the clone was not pulled")
	}
}

func TestMergeWaitsForAnUnreadableBlock(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), fillBlocks(1, 16, 12, 3), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	s.fail = failing(vfstest.OpRead, "1"+layerSuffix, syscall.EIO)
	for range 3 {
		if compactAll(t, s.r); len(s.r.Layers()) != 2 {
			t.Fatal("the layers were merged without the unreadable blocks")
		}
	}
	s.fail = nil
	compactAll(t, s.r)
	if s.wantStates(1, "gggggggg"); len(s.r.Layers()) != 1 {
		t.Error("the layers were not merged after the disk had recovered")
	}
}

func TestSurplusThatIsTheOnlyGoodCopyStays(t *testing.T) {
	s := &specimen{owner: largeClone(t, create1(t, vfs.OS(), sitetest.MemoryFolder(t)))}
	s.pull(1)
	s.overwrite(checksumPath(s.r.dir, 1), checksumSize, []byte{1, 2, 3, 4})
	abandonPull(s.r.Compactor(), 2)
	compactAll(t, s.r)
	if s.wantStates(2, "gggggggg"); s.image(2).active.used != 1 {
		t.Errorf("the clone has %d blocks of its own", s.image(2).active.used)
	}
	checkNoAlarm(t, s.r)
}

func TestForkSharesChecksums(t *testing.T) {
	s := newSpecimen(t)
	s.mix()
	s.write(snapshotOfFirst(1))
	s.wantStates(1, "gBug")
	point, dir := s.log(events.RestorePointSet{}), newDir(t)
	f, err := s.r.Fork(dir, cloneIdentity(), point, point)
	s.must(err)
	s.must(errors.Join(f.FinishReplay(), f.Install(t.Context(), 1)))
	clone := &specimen{owner: &owner{t: t, j: s.j, r: reopen(t, vfs.OS(), dir)}}
	clone.wantKnown(1)
	clone.wantStates(1, "gBug")

	// The source changes data and checksum after the clone has cached the old one.
	l, data := s.r.layers.byID[1], bytes.Repeat([]byte{1}, BlockSize)
	s.must(l.markBad(0, 1))
	clone.wantStates(1, "gBug")
	s.must(errors.Join(l.writeFile(BlockSize, data), l.prove(l.objects.get(0), 0, 1, ChecksumOf(1, data), ChecksumOf(2, data))))
	if _, err := clone.image(1).ReadAt(data, BlockSize); err != nil {
		t.Errorf("read of a block that the source has repaired: %v", err)
	}
	clone.wantStates(1, "gggg")
}

func TestChecksumsTakeLittleSpaceAndGiveItBack(t *testing.T) {
	const size = 16 << 20
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: size, ObjectSize: ObjectSizeDefault}, events.Zeroed{Image: 1, Length: size})
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	for _, want := range []int64{size / 1024, 0} {
		var stat syscall.Stat_t
		err := replay(r, j.messages)
		mustCheckpoint(t, r)
		if err := errors.Join(err, syscall.Stat(checksumPath(r.dir, 1), &stat)); err != nil || stat.Blocks*512 != want {
			t.Errorf("the checksums take %d bytes, not %d: %v", stat.Blocks*512, want, err)
		}
		j.batch(events.Discarded{Image: 1, Length: size})
	}
}

func TestChecksumsLargerThanAFile(t *testing.T) {
	const far = 2500 // its checksum is in the third page
	fsys := vfstest.NewLimited(vfs.OS(), 2*BlockSize)
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: (far + 1) * BlockSize, ObjectSize: 1 << 20}, fillBlocks(1, 0, 1, 1), fillBlocks(1, far, 1, 2))
	r := create1(t, vfs.NewBounded(fsys, 16), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.NewBounded(fsys, 16), r.dir)
	img, _ := r.Image(1)
	got, err := io.ReadAll(io.NewSectionReader(img, far*BlockSize, 2))
	if names, _ := filepath.Glob(checksumPath(r.dir, 1) + "*"); err != nil || !bytes.Equal(got, []byte{2, 2}) || len(names) != 2 {
		t.Errorf("read %x from a layer with %q: %v", got, names, err)
	}
}
