package store

import (
	"errors"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// sampled is an object of the source as it was at some moment.
type sampled struct {
	image  events.ImageID
	index  uint64
	object ObjectDigest
}

// sampling takes samples of a store's objects until stop is called, which returns them.
func sampling(r *Store, seed uint64) (stop func() []sampled) {
	rng := rand.New(rand.NewPCG(seed, 9))
	var out []sampled
	var running sync.WaitGroup
	stopped := make(chan struct{})
	one := func() {
		for _, info := range r.Images() {
			index := rng.Uint64N(info.Size/info.ObjectSize + 2)
			if object, err := r.NewDigester().Digest(View{Image: info.ID}, index); err == nil {
				out = append(out, sampled{info.ID, index, object})
			}
		}
	}
	running.Go(func() {
		for {
			one()
			select {
			case <-stopped:
				return
			default:
			}
		}
	})
	return func() []sampled { close(stopped); running.Wait(); return out }
}

// A lagging copy sooner or later has each object in exactly the version that was sampled at the source, with the same
// content, whatever is written, cut off, rolled back and merged meanwhile. Its outline at the same position is the same
// too.
func TestWaitersSeeWhatTheSourceHad(t *testing.T) {
	for seed := range tier.Rounds(uint64(20)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 8))
			j := newJournal(rng.IntN)
			source := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
			follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
			waited, digester := 0, follower.NewDigester() // what it remembers must outlast writes and merges
			for round := range uint64(25) {
				stop := sampling(source, seed<<8+round)
				for range 1 + rng.IntN(5) {
					j.random(8)
					mustApply(t, source, j.messages[len(j.messages)-1])
				}
				samples := stop()
				compactSome(t, source, rng)
				waited += compareAll(t, digester, follower, source, samples, j.messages)
				compactSome(t, follower, rng)
			}
			if waited == 0 {
				t.Error("nothing was ever waited for")
			}
			if n := follower.waiters.waiting.Load(); n != 0 {
				t.Errorf("%d witnesses are left", n)
			}
		})
	}
}

// compareAll has the follower replay to where the source is, and compares what it had on the
// way with samples; waited counts those whose moment was still to come.
func compareAll(t *testing.T, digester *Digester, follower, source *Store, samples []sampled, messages []events.JournalMessage) (waited int) {
	t.Helper()
	theirs, err := source.Outline()
	if err != nil {
		t.Fatal(err)
	}
	outline, passed := follower.Waiters().OutlineAt(theirs.Mark.Position)
	if passed {
		t.Fatal("the follower is ahead")
	}
	waiters := make([]*Waiter, len(samples))
	seen := make([]ObjectDigest, len(samples))
	for i, s := range samples {
		w, err := follower.waiters.add(s.image, s.index, s.object.Version, func(l *layer) error {
			follower.core.chain.RLock()
			defer follower.core.chain.RUnlock()
			return digester.digest(l, s.index, &seen[i])
		})
		if errors.Is(err, ErrNotFound) {
			continue // it comes to be later
		}
		if err != nil {
			t.Fatal(err)
		}
		waiters[i] = w
		select {
		case <-w.done:
		default:
			waited++
		}
	}
	if err := replaySteps(follower, messages, 3); err != nil {
		t.Fatal(err)
	}
	for i, w := range waiters {
		if w == nil {
			continue
		}
		s := samples[i]
		select {
		case <-w.done:
		default:
			t.Fatalf("%s never had version %v, which the source had between %v and %v", objectName(s.image, s.index), s.object.Version, s.object.AtLeast, s.object.AtMost)
		}
		if w.err != nil || seen[i].Content != s.object.Content {
			t.Fatalf("%s in version %v differs: %v", objectName(s.image, s.index), s.object.Version, w.err)
		}
	}
	<-outline.Done()
	if d := outline.Outline.Differences(&theirs); len(d) > 0 {
		t.Fatalf("at %v: %+v", theirs.Mark.Position, d)
	}
	return waited
}

// withNoise returns a source and a copy of it with three layers: a snapshot of an image with a
// clone, and both images changed since.
func withNoise(t *testing.T) (j *journal, source, follower *Store) {
	t.Helper()
	j = newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 1 << 20, ObjectSize: 64 << 10})
	j.batch(fillBlocks(1, 0, 8, 1))
	j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	j.batch(events.SnapshotProtected{Image: 1, Snapshot: 1}, events.ImageCloned{Image: 2, Name: "b", Parent: 1, Snapshot: 1})
	j.batch(fillBlocks(1, 2, 2, 3), fillBlocks(2, 4, 2, 4))
	source, follower = create1(t, vfs.OS(), sitetest.MemoryFolder(t)), create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	for _, r := range []*Store{source, follower} {
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		mustCheckpoint(t, r)
	}
	return j, source, follower
}

// spoil changes a byte of a block in the file of the layer that a view reads it from.
func spoil(t *testing.T, r *Store, v View, index, block uint64) {
	t.Helper()
	err := r.reader.withView(v, index, func(l *layer) error {
		at, _ := l.holder(index, block, block+1)
		if at == nil {
			t.Fatal("the block lies nowhere")
		}
		var b [1]byte
		offset := index*l.objectSize + block*BlockSize + 77
		if err := at.read(index, offset%l.objectSize, b[:]); err != nil {
			return err
		}
		b[0] ^= 0x40
		return at.writeFile(offset, b[:])
	})
	if err != nil {
		t.Fatal(err)
	}
}

func digestOfView(t *testing.T, r *Store, v View) ObjectDigest {
	t.Helper()
	d, err := r.NewDigester().Digest(v, 0)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// A digester reads each stored block once, and tells bad blocks without recording them.
func TestDigesterReadsStoredBlocksOnce(t *testing.T) {
	views := []View{{Image: 1, Snapshot: 1}, {Image: 1}, {Image: 2}}
	_, source, follower := withNoise(t)
	spoil(t, follower, views[0], 0, 7) // below all three
	good, damaged := source.NewDigester(), follower.NewDigester()
	for i, blocks := range []uint64{8, 2, 2} {
		got, err := good.Digest(views[i], 0)
		if want := digestOfView(t, source, views[i]); err != nil || got.Content != want.Content || got.Read != blocks*BlockSize || got.Good.Count() != 8 {
			t.Errorf("%v: %d bytes were read, good %b, %v", views[i], got.Read, got.Good, err)
		}
		other, err := damaged.Digest(views[i], 0)
		if err != nil || other.Content == got.Content || other.Bad.Count() != 1 || other.State(7) != BlockBad || other.State(8) != BlockHole {
			t.Errorf("%v: bad %b, %v", views[i], other.Bad, err)
		}
	}
	if damage := follower.Integrity().Damaged(); len(damage) > 0 {
		t.Errorf("recorded: %+v", damage)
	}
	good.Forget(0)
	if again, err := good.Digest(views[1], 0); err != nil || again.Read != 8*BlockSize {
		t.Errorf("%d bytes were read again, %v", again.Read, err)
	}
}

func TestHoldApply(t *testing.T) {
	j, _, follower := withNoise(t)
	at, release := follower.PauseApply()
	if at != follower.Applied().Position {
		t.Errorf("held at %v, applied %v", at, follower.Applied().Position)
	}
	applied := make(chan error, 1)
	b := j.batch(fillBlocks(1, 5, 1, 9))
	go func() { applied <- follower.Apply(b, 9) }()
	if now := digestOfView(t, follower, View{Image: 1}); now.AtMost != at {
		t.Errorf("something is being applied: %v", now.AtMost)
	}
	select {
	case err := <-applied:
		t.Errorf("it was applied while held: %v", err)
	default:
	}
	release()
	release()
	if err := <-applied; err != nil {
		t.Fatal(err)
	}
}

// TestObjectsOfALargeClone lists what was changed in a clone of 32 TiB and in its parent. Every
// object of the clone has a version, and only those few cost anything.
func TestObjectsOfALargeClone(t *testing.T) {
	t.Parallel()
	const last = 8<<20 - 1 // object index
	j := newJournal(nil)
	j.claim(1)
	r := create1(t, vfs.OS(), t.TempDir())
	mustApply(t, r, j.messages[0])
	do := func(e events.Event, before ...events.Position) {
		t.Helper()
		b := events.NewBatchBuilder(nil)
		b.Append(events.Entry{Before: before, Event: e})
		mustApply(t, r, j.seal(b))
	}
	write := func(image events.ImageID, object uint64) {
		t.Helper()
		img, _ := r.Image(image)
		do(events.Written{Image: image, Offset: object * ObjectSizeDefault, Data: []byte("x")}, img.ObjectVersion(object))
	}
	applyIntent := func(e events.Event) {
		t.Helper()
		before, err := r.Check(e)
		if err != nil {
			t.Fatal(err)
		}
		do(e, before...)
	}
	applyIntent(events.ImageCreated{Image: 1, Name: "a", Size: 32 << 40, ObjectSize: ObjectSizeDefault})
	write(1, 700)
	write(1, last)
	applyIntent(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	applyIntent(events.SnapshotProtected{Image: 1, Snapshot: 1})
	applyIntent(events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1})
	write(2, 70_000)
	write(1, 3)
	for v, want := range map[View][]uint64{
		{Image: 1}:              {3, 700, last},
		{Image: 1, Snapshot: 1}: {700, last},
		{Image: 2}:              {700, 70_000, last},
	} {
		var got []uint64
		for from := uint64(0); ; {
			index, ok, err := r.Reader().NextObject(v, from)
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				break
			}
			got, from = append(got, index), index+1
		}
		if !slices.Equal(got, want) {
			t.Errorf("%v: %d, not %d", v, got, want)
		}
	}
	if img, _ := r.Image(2); img.ObjectVersion(5) == 0 {
		t.Error("an object of the clone that nobody wrote has no version")
	}
}
