package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

const testObjectBlocks = 8

// twins is two copies of a history with the image "a", of which the second stays sound.
type twins struct {
	t            *testing.T
	j            *journal
	ours, theirs *Store
	fault        func(vfstest.Op) error // of our file system; may be nil
}

func newTwins(t *testing.T, objects uint64) *twins {
	w := &twins{t: t, j: newJournal(nil), theirs: create1(t, vfs.OS(), newDir(t))}
	w.ours = create1(t, vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if w.fault == nil {
			return nil
		}
		return w.fault(op)
	}), newDir(t))
	w.j.claim(1)
	w.log(events.ImageCreated{Image: 1, Name: "a", Size: objects * testObjectBlocks * BlockSize, ObjectSize: testObjectBlocks * BlockSize})
	return w
}

func (w *twins) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// log applies events to both copies, and logIn to one.
func (w *twins) log(evs ...events.Event) {
	w.t.Helper()
	w.logIn(w.ours, evs...)
	w.logIn(w.theirs)
}

func (w *twins) logIn(r *Store, evs ...events.Event) {
	w.t.Helper()
	if len(evs) > 0 {
		w.j.batch(evs...)
	}
	w.must(replay(r, w.j.messages))
}

func snapshotOfA(id events.SnapshotID) events.Event {
	return events.SnapshotsCreated{Name: fmt.Sprint("s", id), First: id, Images: []events.ImageID{1}}
}

// flip changes a byte of blocks in one of our layers. They are numbered from the start of the image.
func (w *twins) flip(id LayerID, numbers ...uint64) {
	w.t.Helper()
	for _, number := range numbers {
		w.must(flipByte(w.ours.layers.byID[id].file, number*BlockSize+100))
	}
}

func (w *twins) flipChecksum(id LayerID, number uint64) {
	w.t.Helper()
	sums := w.ours.layers.byID[id].sums
	w.must(errors.Join(sums.sync(), flipByte(sums.file, number*checksumSize)))
}

func flipByte(f *vfs.Large, off uint64) error {
	var b [1]byte
	if _, err := f.ReadAt(b[:], int64(off)); err != nil {
		return err
	}
	_, err := f.WriteAt([]byte{^b[0]}, int64(off))
	return err
}

// failData makes one kind of operation fail on our data files.
func (w *twins) failData(kind vfstest.OpKind, err error) {
	w.fault = func(op vfstest.Op) error {
		if op.Kind == kind && filepath.Ext(op.Name) == layerSuffix {
			return err
		}
		return nil
	}
}

// scrubAll checks every object of a store, and calls between, which may be nil, after each.
func scrubAll(t *testing.T, r *Store, o CheckOptions, between func()) (sum Checked) {
	t.Helper()
	for at, ok := r.Integrity().Next(Cursor{}); ok; at, ok = r.Integrity().Next(at) {
		c, err := r.Integrity().Check(at, o)
		if err != nil {
			t.Fatal(err)
		}
		sum = Checked{sum.Bytes + c.Bytes, sum.Bad + c.Bad, sum.Unproven + c.Unproven, append(sum.Damage, c.Damage...)}
		if between != nil {
			between()
		}
	}
	return sum
}

func (w *twins) scrub() Checked {
	w.t.Helper()
	return scrubAll(w.t, w.ours, CheckOptions{}, nil)
}

func (w *twins) wantDamaged(what string, numbers ...uint64) {
	w.t.Helper()
	var got []uint64
	for _, d := range w.ours.Integrity().Damaged() {
		for block := range d.Blocks.All() {
			got = append(got, d.Index*testObjectBlocks+block)
		}
	}
	if slices.Sort(got); !slices.Equal(got, numbers) {
		w.t.Fatalf("%s: blocks %v are damaged, not %v", what, got, numbers)
	}
}

// wantWhole demands that our copy equals the model, on the disk too.
func (w *twins) wantWhole() {
	w.t.Helper()
	w.wantDamaged("at the end")
	if c := w.scrub(); c.Bad > 0 {
		w.t.Fatalf("a scrub finds %+v", c.Damage)
	}
	w.j.now.check(w.t, w.ours)
}

func (w *twins) reopen() {
	w.t.Helper()
	mustCheckpoint(w.t, w.ours)
	w.must(w.ours.Close())
	w.ours = reopen(w.t, w.ours.files.FS, w.ours.dir)
}

func TestBlockSet(t *testing.T) {
	s := BlockRange(62, 66)
	s.Add(200)
	var runs [][2]uint64
	for from, to := range s.Runs() {
		runs = append(runs, [2]uint64{from, to})
	}
	if !slices.Equal(runs, [][2]uint64{{62, 66}, {200, 201}}) || s.Count() != 5 || !s.Has(200) || s.Has(1000) {
		t.Errorf("%x has the runs %v", s, runs)
	}
	if got := slices.Collect(s.Except(BlockRange(0, 64)).Union(BlockRange(1, 2)).All()); !slices.Equal(got, []uint64{1, 64, 65, 200}) {
		t.Errorf("combined: %v", got)
	}
	if s.Intersect(BlockRange(66, 200)) != nil {
		t.Error("an empty set is not nil")
	}
	if chunks := slices.Collect(s.Chunks(2)); len(chunks) != 3 || !slices.Equal(chunks[1], BlockRange(64, 66)) || chunks[2].Count() != 1 {
		t.Errorf("chunks %x", chunks)
	}
}

func TestAllDamageIsRecordedAndSurvivesARestart(t *testing.T) {
	const objects = 200
	w := newTwins(t, objects)
	w.log(fillBlocks(1, 0, objects*testObjectBlocks, 1))
	mustCheckpoint(t, w.ours)
	var numbers []uint64
	for i := range uint64(objects) {
		numbers = append(numbers, i*testObjectBlocks+i%testObjectBlocks)
	}
	w.flip(1, numbers...)
	calls := 0
	w.ours.Integrity().OnDamage(func(string, bool) { calls++ })
	if c := scrubAll(t, w.ours, CheckOptions{Quiet: true}, nil); c.Bad != objects || c.Damage != nil || calls > 0 {
		t.Fatalf("a quiet scrub has found %d blocks, and announced %d", c.Bad, calls)
	}
	w.wantDamaged("after a quiet scrub")
	for range 2 {
		if c := w.scrub(); c.Bad != objects || len(c.Damage) != objects || calls != objects {
			t.Fatalf("a scrub has found %d blocks, and announced %d", c.Bad, calls)
		}
	}
	w.reopen()
	w.wantDamaged("after a restart", numbers...)
	if got, want := w.ours.Integrity().Totals(), (Totals{objects * testObjectBlocks * BlockSize, 0, objects, 0}); got != want {
		t.Errorf("totals %+v, not %+v", got, want)
	}
	w.log(fillBlocks(1, 0, objects*testObjectBlocks, 2))
	w.reopen()
	w.wantWhole()
}

func TestWhatCuresDamage(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1), snapshotOfA(1), fillBlocks(1, 0, 5, 2))
	w.flip(1, 4)
	w.flip(2, 0, 1, 2, 3)
	w.scrub()
	w.wantDamaged("at first", 0, 1, 2, 3, 4)
	w.log(fillBlocks(1, 0, 1, 3), events.Discarded{Image: 1, Offset: BlockSize, Length: BlockSize})
	w.wantDamaged("after an overwrite and a discard", 2, 3, 4)
	w.log(events.SnapshotRemoved{Image: 1, Snapshot: 1})
	w.wantDamaged("when nothing shows one", 2, 3)
	w.flip(2, 2)
	if left, err := w.ours.Integrity().Recheck(2, 0, nil); err != nil || len(left) != 1 || !slices.Equal(left[0].Blocks, BlockRange(3, 4)) {
		t.Fatalf("a recheck leaves %+v, %v", left, err)
	}
	w.log(events.Written{Image: 1, Offset: 3 * BlockSize, Data: []byte{9}})
	compactAll(t, w.ours)
	w.wantDamaged("after a partial write and a merge", 3)
	if d := w.ours.Integrity().Damaged()[0]; d.Since != w.j.mark.Position {
		t.Errorf("unchanged since %v, although it was written at %v", d.Since, w.j.mark.Position)
	}
}

func TestDamageIsDescribedByWhatShowsIt(t *testing.T) {
	w := newTwins(t, 2)
	w.log(fillBlocks(1, 0, 16, 1), snapshotOfA(1), events.SnapshotProtected{Image: 1, Snapshot: 1},
		events.ImageCloned{Image: 2, Name: "b", Parent: 1, Snapshot: 1}, fillBlocks(1, 12, 1, 2), snapshotOfA(2))
	w.j.operation(events.RestorePointSet{})
	w.log()
	w.flip(1, 9, 10, 12)
	w.scrub()
	in := w.ours.Integrity()
	want := []DamagedRange{
		{Image: "a", Offset: 9 * BlockSize, Length: 2 * BlockSize, Live: true, Snapshots: []string{"a@s1", "a@s2"}, Clones: []string{"b"}, RestorePoints: 1},
		{Image: "a", Offset: 12 * BlockSize, Length: BlockSize, Snapshots: []string{"a@s1"}, Clones: []string{"b"}, RestorePoints: 1},
	}
	want[0].Cause, want[1].Cause = errChecksum.Error(), errChecksum.Error()
	if got := in.Describe(in.Damaged(), 5); !reflect.DeepEqual(got, want) || len(in.Describe(in.Damaged(), 1)) != 1 {
		t.Errorf("described as %+v", got)
	}
	var names []string
	for _, s := range in.ShownBy(in.Damaged()[0]) {
		names = append(names, fmt.Sprint(s.Name, " ", s.View.Image, " ", s.Blocks.Count()))
	}
	if !slices.Equal(names, []string{"a@s1 1 3", "a@s2 1 2", "a 1 2", "b 2 3", "b 0 3", "a 0 2"}) {
		t.Errorf("shown by %q", names)
	}
	if got := in.DamagedIn(View{Image: 1}, 10*BlockSize+1, 1<<40); len(got) != 1 || !slices.Equal(got[0].Blocks, BlockRange(2, 3)) {
		t.Errorf("a read of the image meets %+v", got)
	}
	img, _ := w.ours.Image(2)
	_, err := img.ReadAt(make([]byte, 10), 12*BlockSize)
	if got := in.DamageOf(err); len(got) != 1 || got[0].Layer != 1 || !slices.Equal(got[0].Blocks, BlockRange(4, 5)) || len(in.Remaining(got)) != 1 {
		t.Errorf("%v is about %+v", err, got)
	}
}

func TestOnlyLostDataAreDamage(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 2, 1))
	w.failData(vfstest.OpRead, syscall.EMFILE)
	if _, err := w.ours.Integrity().Check(Cursor{Layer: 1}, CheckOptions{}); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("without descriptors: %v", err)
	}
	w.wantDamaged("without descriptors")
	w.failData(vfstest.OpRead, syscall.EIO)
	if c := w.scrub(); c.Bad != 2 || !strings.Contains(c.Damage[0].Cause, syscall.EIO.Error()) {
		t.Errorf("with I/O errors: %+v", c)
	}
	w.fault = nil
	w.scrub()
	w.wantWhole()
}

func TestScrubReadsEachBlockOnceWithManySnapshots(t *testing.T) {
	const snapshots = 300
	w := newTwins(t, 4)
	evs := []events.Event{fillBlocks(1, 0, 32, 1)}
	for i := range snapshots {
		evs = append(evs, snapshotOfA(events.SnapshotID(i+1)), fillBlocks(1, i%32, 1, byte(i)))
	}
	w.logIn(w.ours, evs...)
	mustCheckpoint(t, w.ours)
	in := w.ours.Integrity()
	in.Layers()
	tree := in.cached
	if c := w.scrub(); c.Bytes != (32+snapshots)*BlockSize || c.Bad > 0 || in.cached != tree {
		t.Errorf("%d blocks were read, %d are bad, or the layers were listed again", c.Bytes/BlockSize, c.Bad)
	}
	named, own := 0, 0
	for at, ok := in.Next(Cursor{}); ok; at, ok = in.Next(at) {
		for _, s := range in.Names(at) {
			named += s.Blocks.Count()
		}
	}
	for _, l := range in.Layers() {
		for s, ok, err := in.NextOwn(l.Layer, l.Below, 0); ok || err != nil; s, ok, err = in.NextOwn(l.Layer, l.Below, s.Index+1) {
			w.must(err)
			own += s.Blocks.Count()
		}
	}
	if named != 32+snapshots || own != named {
		t.Errorf("%d blocks are named, and %d are the layers' own", named, own)
	}
}

// The base layer gets a new number after every step of the walk, as it does when restore points expire.
func TestMergesNeitherRestartAWalkNorHideDataFromIt(t *testing.T) {
	const objects = 12
	w := newTwins(t, objects)
	w.log(fillBlocks(1, 0, objects*testObjectBlocks, 1))
	w.flip(1, objects*testObjectBlocks-1)
	id, steps := events.SnapshotID(0), 0
	merge := func() {
		id++
		w.log(snapshotOfA(id), fillBlocks(1, 0, 1, byte(id)), events.SnapshotRemoved{Image: 1, Snapshot: id})
		compactAll(t, w.ours)
	}
	for at, ok := w.ours.Integrity().Next(Cursor{}); ok; at, ok = w.ours.Integrity().Next(at) {
		if steps++; steps%2 == 1 {
			merge() // so the cursor's layer is gone
		}
		if c, err := w.ours.Integrity().Check(at, CheckOptions{}); err != nil || c.Bytes != testObjectBlocks*BlockSize || steps > 2*objects {
			t.Fatalf("step %d at %+v: %+v, %v", steps, at, c, err)
		}
		w.reopen()
	}
	w.wantDamaged("after the walk", objects*testObjectBlocks-1)
}

func TestScrubIgnoresBlocksThatNothingShows(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1), snapshotOfA(1), fillBlocks(1, 2, 1, 2), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	w.flip(1, 2) // as an interrupted merge does
	if c := w.scrub(); c.Bad > 0 || c.Bytes != 8*BlockSize {
		t.Errorf("%+v", c)
	}
}

// interruptedReads calls a function before each read of a data file.
type interruptedReads struct {
	vfs.FS
	before func()
}

func (f *interruptedReads) Create(name string) (vfs.File, error) {
	file, err := f.FS.Create(name)
	if err != nil || filepath.Ext(name) != layerSuffix {
		return file, err
	}
	return interruptedFile{file, f}, nil
}

type interruptedFile struct {
	vfs.File
	fs *interruptedReads
}

func (f interruptedFile) ReadAt(p []byte, off int64) (int, error) {
	if before := f.fs.before; before != nil {
		f.fs.before = nil
		before()
	}
	return f.File.ReadAt(p, off)
}

// The write is applied from inside the read, so it would deadlock if that held a lock.
func TestAWriteDuringAReadIsNoDamage(t *testing.T) {
	w, fsys := newTwins(t, 1), &interruptedReads{FS: vfs.OS()}
	w.ours = create1(t, fsys, newDir(t))
	w.log(fillBlocks(1, 0, 8, 1))
	w.flip(1, 7)
	fsys.before = func() { w.log(fillBlocks(1, 0, 4, 2)) }
	w.scrub()
	w.wantDamaged("after a scrub", 7)
	fsys.before = func() { w.log(fillBlocks(1, 0, 4, 3)) }
	offer, err := w.ours.Integrity().Offer(1, 0, BlockRange(0, 1), OfferOptions{Depth: ReadData})
	if err != nil || offer.Version != w.j.mark.Position || !bytes.Equal(offer.Data, bytes.Repeat([]byte{3}, BlockSize)) {
		t.Errorf("an offer of version %v with the states %v: %v", offer.Version, offer.States, err)
	}
	w.wantDamaged("after an offer", 7)
}

// Scrubs and offers run in their own goroutines here, while entries are applied and layers are merged and dropped.
func TestConcurrentScrubsAndOffersRaiseNoAlarm(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, _ uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel())
		in := o.r.Integrity()
		in.OnDamage(func(string, bool) { t.Error("damage was recorded") })
		ctx, stop := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		defer readers.Wait()
		defer stop()
		for range 2 {
			readers.Go(func() {
				for at := (Cursor{}); ctx.Err() == nil && !t.Failed(); {
					at, _ = in.Next(at)
					checkAndOffer(t, in, at)
				}
			})
		}
		for range 150 {
			o.live()
		}
	})
}

func checkAndOffer(t *testing.T, in *Integrity, at Cursor) {
	if c, err := in.Check(at, CheckOptions{}); err != nil || c.Bad+c.Unproven > 0 {
		t.Errorf("%+v: %+v, %v", at, c, err)
	}
	for _, s := range in.Names(at) {
		offer, err := in.Offer(s.Layer, s.Index, s.Blocks, OfferOptions{Depth: ReadData})
		if errors.Is(err, ErrNotFound) || fault.CodeOf(err) == fault.Usage { // it was removed or cut off meanwhile
			continue
		}
		if err != nil || slices.Contains(offer.States, BlockBad) {
			t.Errorf("%+v: %v, %v", s, offer.States, err)
		}
	}
}

func TestTheReaderPresentsNoBadBlockAsContent(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 2, 1))
	w.flip(1, 1)
	r, image := w.ours.Reader(), View{Image: 1}
	if _, err := r.ReadBlocks(image, 0, BlockRange(0, 2)); w.ours.Integrity().DamageOf(err) == nil {
		t.Errorf("its blocks: %v", err)
	}
	if d, err := w.ours.NewDigester().Digest(image, 0); err != nil || d.State(0) != BlockGood || d.Blocks[1] != badDigest() {
		t.Errorf("its digest has the bad blocks %b: %v", d.Bad, err)
	}
}

func TestNothingIsCheckedOrOfferedDuringRecovery(t *testing.T) {
	w := newTwins(t, 1)
	mustCheckpoint(t, w.ours)
	w.log(fillBlocks(1, 0, 1, 1))
	w.must(w.ours.Close())
	in := reopen(t, vfs.OS(), w.ours.dir).Integrity()
	_, checkErr := in.Check(Cursor{Layer: 1}, CheckOptions{})
	_, offerErr := in.Offer(1, 0, nil, OfferOptions{})
	_, repairErr := in.Repair(t.Context(), Trust{}, Offer{Layer: 1})
	for _, err := range []error{checkErr, offerErr, repairErr} {
		if fault.CodeOf(err) != fault.NotReady {
			t.Errorf("not refused: %v", err)
		}
	}
}
