package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// stepEnd returns where the step ends that begins with a message and has a number of them,
// or more where it would cut a run.
func stepEnd(messages []events.JournalMessage, from, n int) int {
	end := min(from+n, len(messages))
	for end < len(messages) {
		last, lastIsBatch := messages[end-1].(*events.Batch)
		next, nextIsBatch := messages[end].(*events.Batch)
		if !lastIsBatch || !nextIsBatch || !last.Open() || !next.Entries[0].Part.Continues(last.Entries[len(last.Entries)-1].Part) {
			return end
		}
		end++
	}
	return end
}

// across appends a change whose parts span messages; one in three breaks off.
func (j *journal) across() {
	if len(j.now.images) == 0 {
		return
	}
	id := j.writable()
	offset, length := j.span(j.now.images[id].size)
	if length = min(length, 12<<10); length < 3 {
		return
	}
	void, third := j.intN(3) == 0, length/3
	for i := range uint32(3) {
		at, n := uint64(i)*third, third
		if i == 2 {
			n = length - 2*third
			if void {
				return
			}
		}
		data := slices.Repeat([]byte{byte(1 + j.intN(255))}, int(n))
		part := events.Entry{
			Event: events.Written{Image: id, Offset: offset + at, Data: data}, Part: events.Part{Index: i, Count: 3},
		}
		j.batchOfParts(void, part)
	}
}

// history returns a random journal.
func history(rng *rand.Rand, messages int) *journal {
	j := newJournal(rng.IntN)
	for range messages {
		j.random(8)
		if rng.IntN(6) == 0 {
			j.across()
		}
	}
	return j
}

// TestStepsAreSerial applies random histories (overlapping writes, discards, zeroes,
// patterns, compared writes, resizes, snapshots, rollbacks, clones, runs that are void) one
// step after the other, as several steps at once, and those once more with everything
// staged before: memory, metadata and content are the same in all, and the model's.
func TestStepsAreSerial(t *testing.T) {
	tier.Long(t)
	for seed := range tier.Rounds(uint64(200)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			j := history(rand.New(rand.NewPCG(seed, 11)), 60)
			var want string
			for _, staged := range []bool{false, true} {
				for _, most := range []int{1, 3, 40} {
					rng := rand.New(rand.NewPCG(seed, 12))
					got := j.applyInSteps(t, rng, most, staged)
					if want == "" {
						want = got
					}
					if got != want {
						t.Fatalf("steps of up to %d messages (staged: %v) left\n%s\none by one\n%s", most, staged, got, want)
					}
				}
			}
		})
	}
}

// applyInSteps applies the journal to a new store, compares it with the model, and
// returns what it and its metadata say of the layers.
func (j *journal) applyInSteps(t *testing.T, rng *rand.Rand, most int, staged bool) string {
	dir := filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, vfs.OS(), dir)
	for next := 0; next < len(j.messages); {
		end := stepEnd(j.messages, next, 1+rng.IntN(most))
		for _, m := range j.messages[next:end] {
			if b, ok := m.(*events.Batch); ok && staged {
				r.Stage(b)
			}
		}
		if err := r.ApplyRun(j.messages[next:end], uint64(end)); err != nil {
			t.Fatal(err)
		}
		if rng.IntN(10) == 0 {
			mustCheckpoint(t, r)
		}
		if r.layers.missing != 0 || len(r.plan.spans) != 0 {
			t.Fatalf("%d objects are missing, %d changes were left out", r.layers.missing, len(r.plan.spans))
		}
		next = end
	}
	j.now.check(t, r)
	for _, img := range r.catalogue.images {
		for i := range img.stripes {
			if n := len(img.stripes[i].staged); n != 0 {
				t.Fatalf("%d objects of image %d have something staged", n, img.id)
			}
		}
	}
	mustCheckpoint(t, r)
	before := describeLayers(r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), dir)
	j.now.check(t, r)
	if after := describeLayers(r); after != before {
		t.Fatalf("reopened:\n%s\nbefore\n%s", after, before)
	}
	return before
}

// describeLayers says what a store knows of its layers' objects.
func describeLayers(r *Store) string {
	var out strings.Builder
	ids := make([]LayerID, 0, len(r.layers.byID))
	for id := range r.layers.byID {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids {
		l := r.layers.byID[id]
		fmt.Fprintf(&out, "layer %d: %+v, %d blocks, %d objects filled, %d recorded\n", id, l.record(), l.used, l.filled, l.records)
		l.objects.each(0, func(index uint64, o *object) bool {
			if o.version != 0 || o.blocks != nil || o.hidden != nil {
				fmt.Fprintf(&out, "  %d: %v %v %v\n", index, o.version, wordsOf(o.blocks), wordsOf(o.hidden))
			}
			return true
		})
	}
	return out.String()
}

func wordsOf(b *bitmap) []uint64 {
	if b == nil {
		return nil
	}
	return b.words
}

// TestReadersSeeOrder writes a count first to the last object, then to each one before it,
// several times in each step. A reader of the first and then the last one never sees a
// smaller count there, whether the writes were staged before (the owner) or not (a
// follower): what is carried out in the order of the file shows in the order of the log.
func TestReadersSeeOrder(t *testing.T) {
	tier.Medium(t)
	for _, staged := range []bool{false, true} {
		t.Run(fmt.Sprintf("staged=%v", staged), func(t *testing.T) {
			const objects = 50
			j := newJournal(rand.New(rand.NewPCG(5, 5)).IntN)
			j.claim(1)
			j.batch(events.ImageCreated{Image: 1, Name: "a", Size: objects * BlockSize, ObjectSize: BlockSize})
			r := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "r"))
			if err := replay(r, j.messages); err != nil {
				t.Fatal(err)
			}
			var done atomic.Bool
			var reader sync.WaitGroup
			reader.Go(func() {
				img, _ := r.Image(1)
				for !done.Load() {
					first, last := count(t, img, 0), count(t, img, (objects-1)*BlockSize)
					if last < first {
						t.Errorf("the last object shows %d when the first one showed %d before", last, first)
						return
					}
				}
			})
			for step := range uint64(100) {
				var ms []events.JournalMessage
				for i := range uint64(4) {
					n := binary.LittleEndian.AppendUint64(nil, step*4+i+1)
					var writes []events.Event
					for index := range uint64(objects) {
						writes = append(writes, events.Written{Image: 1, Offset: (objects - 1 - index) * BlockSize, Data: n})
					}
					m := j.batch(writes...)
					if staged {
						r.Stage(m)
					}
					ms = append(ms, m)
				}
				if err := r.ApplyRun(ms, 1); err != nil {
					t.Fatal(err)
				}
			}
			done.Store(true)
			reader.Wait()
		})
	}
}

func count(t *testing.T, img *Image, offset int64) uint64 {
	var p [8]byte
	if _, err := img.ReadAt(p[:], offset); err != nil {
		t.Error(err)
	}
	return binary.LittleEndian.Uint64(p[:])
}

// TestStepRefused: a step of which a later message is wrong fails the store, and leaves
// nothing of itself that a reopened one would miss.
func TestStepRefused(t *testing.T) {
	j := twoImages()
	dir := filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, vfs.OS(), dir)
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mark := mustCheckpoint(t, r)
	good := j.batch(events.Written{Image: 1, Data: []byte("good")})
	b := events.NewBatchBuilder(nil)
	b.Append(events.Entry{Before: []events.Position{1}, Event: events.Written{Image: 1, Data: []byte("bad")}})
	bad := j.seal(b)
	err := r.ApplyRun([]events.JournalMessage{good, bad}, 1)
	var mismatch *MismatchError
	if !errors.As(err, &mismatch) {
		t.Fatalf("applied: %v", err)
	}
	if _, err := r.Checkpoint(t.Context()); !errors.As(err, &mismatch) {
		t.Fatalf("checkpoint of a failed replica: %v", err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), dir)
	if got := r.Applied(); !got.Same(mark) {
		t.Fatalf("reopened at %v, not %v", got.Position, mark.Position)
	}
	mustApply(t, r, good)
	if err := r.Apply(bad, 1); !errors.As(err, &mismatch) {
		t.Fatalf("applied: %v", err)
	}
	if _, err := r.Checkpoint(t.Context()); err != nil {
		t.Fatalf("a message that is refused as a whole fails the replica: %v", err)
	}
}

// A backlog has images of more objects than stripes.
const (
	backlogImages     = 3
	backlogObjectSize = 4 * BlockSize
	backlogImageSize  = 80 * backlogObjectSize
	// backlogBegins is the first message after those that create the images.
	backlogBegins = 1 + backlogImages
)

// backlog returns a history of which each message has enough for several writers: mostly writes of whole
// blocks, and whatever else changes data between them.
func backlog(rng *rand.Rand, messages int) *journal {
	j := newJournal(rng.IntN)
	j.claim(1)
	for id := range events.ImageID(backlogImages) {
		j.batch(events.ImageCreated{Image: id + 1, Name: fmt.Sprintf("disk%d", id+1), Size: backlogImageSize, ObjectSize: backlogObjectSize})
	}
	for range messages {
		var evs []events.Event
		for range 2 * writerBytes / BlockSize {
			id, offset := events.ImageID(1+rng.IntN(backlogImages)), rng.Uint64N(backlogImageSize/BlockSize-2)*BlockSize
			data := bytes.Repeat([]byte{byte(1 + rng.IntN(255))}, (1+rng.IntN(2))*BlockSize)
			switch rng.IntN(16) {
			case 0:
				evs = append(evs, events.Discarded{Image: id, Offset: offset, Length: 2 * BlockSize})
			case 1:
				evs = append(evs, events.Written{Image: id, Offset: offset + 512, Data: data[:1024]})
			default:
				evs = append(evs, events.Written{Image: id, Offset: offset, Data: data})
			}
		}
		j.batch(evs...)
	}
	return j
}

// Groups of objects and images side by side leave what one entry after the other does.
func TestABacklogIsAppliedAsIfInOrder(t *testing.T) {
	t.Parallel()
	for seed := range seeded.Each(t, 3) {
		j := backlog(rand.New(rand.NewPCG(seed, 1)), 5)
		if staged, plain := j.applyInSteps(t, rand.New(rand.NewPCG(seed, 2)), 1, true), j.applyInSteps(t, rand.New(rand.NewPCG(seed, 3)), 9, false); staged != plain {
			t.Fatalf("staged:\n%s\nin long steps:\n%s", staged, plain)
		}
	}
}

// A file that refuses writes in the middle of a step costs its own image alone, and nothing is allocated
// there that was not written.
func TestOneOfSeveralFilesRefuses(t *testing.T) {
	t.Parallel()
	j, dir := backlog(rand.New(rand.NewPCG(1, 4)), 2), filepath.Join(sitetest.MemoryFolder(t), "r")
	writes := 0
	r := create1(t, vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpWrite && op.Name == layerPath(dir, 2) {
			if writes++; writes > 20 {
				return syscall.EFBIG
			}
		}
		return nil
	}), dir)
	if err := replaySteps(r, j.messages, len(j.messages)); err != nil {
		t.Fatal(err)
	}
	for id, want := range j.now.images {
		img, _ := r.Image(id)
		if quarantine := img.Quarantine(); (quarantine != nil) != (id == 2) {
			t.Fatalf("image %d: %+v", id, quarantine)
		} else if quarantine == nil {
			checkShown(t, img.Name(), img, img.Size(), want.size, want.data)
		} else if used := img.active.used; used > 20*backlogObjectSize/BlockSize {
			t.Errorf("20 writes have allocated %d blocks", used)
		}
	}
}

// watchedFS tells of what is done to the files of layers, before it is done, and not one at a time.
type watchedFS struct {
	vfs.FS
	watch func(what, name string)
}

func (w watchedFS) Create(name string) (vfs.File, error) {
	file, err := w.FS.Create(name)
	if err != nil || !strings.HasSuffix(name, layerSuffix) {
		return file, err
	}
	return watchedFile{file, func(what string) { w.watch(what, name) }}, nil
}

type watchedFile struct {
	vfs.File
	watch func(what string)
}

func (f watchedFile) WriteAt(p []byte, off int64) (int, error) {
	f.watch("write")
	return f.File.WriteAt(p, off)
}

func (f watchedFile) Sync() error {
	f.watch("sync")
	return f.File.Sync()
}

func (f watchedFile) StartWriteback(int64, int64) { f.watch("start") }

func (f watchedFile) AwaitWriteback(int64, int64) error {
	f.watch("await")
	return nil
}

// Each file's writes, and its syncs, wait until another file's have begun: one file after the other would
// never end.
func TestSeveralFilesAtATime(t *testing.T) {
	t.Parallel()
	if runtime.GOMAXPROCS(0) < 2 {
		t.Skip("one processor writes one file at a time")
	}
	for _, meeting := range []string{"write", "sync"} {
		var first sync.Once
		var firstName string
		met := make(chan struct{})
		meet := sync.OnceFunc(func() { close(met) })
		r := create1(t, watchedFS{vfs.OS(), func(what, name string) {
			if what != meeting {
				return
			}
			if first.Do(func() { firstName = name }); name != firstName {
				meet()
			}
			<-met
		}}, filepath.Join(sitetest.MemoryFolder(t), "r"))
		j := backlog(rand.New(rand.NewPCG(1, 5)), 1)
		if err := replaySteps(r, j.messages, len(j.messages)); err != nil {
			t.Fatal(err)
		}
		mustCheckpoint(t, r)
		j.now.check(t, r)
	}
}

func TestWriterCount(t *testing.T) {
	for _, c := range []struct {
		images           int
		bytes            uint64
		processors, want int
	}{
		{1, 8 << 20, 16, 1},
		{3, 8 << 20, 16, 3},
		{3, 8 << 20, 2, 2},
		{3, 2*writerBytes - 1, 16, 1},
		{100, 8 << 20, 64, writersMax},
	} {
		if got := writerCount(c.images, c.bytes, c.processors); got != c.want {
			t.Errorf("%+v: %d", c, got)
		}
	}
}

func TestGroupSize(t *testing.T) {
	for _, c := range []struct {
		objects int
		load    uint64
		want    int
	}{{3, 1, 3}, {100, writeLoad(BlockSize), groupObjects}, {100, groupLoad / 2, 2}, {2, 2 * groupLoad, 1}} {
		objects := make([]plannedObject, c.objects)
		for i := range objects {
			objects[i].load = c.load
		}
		if got := groupSize(objects); got != c.want {
			t.Errorf("%+v: %d", c, got)
		}
	}
}
