package store

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/seeded"
)

// A backlog has images of more objects than stripes.
const (
	backlogImages     = 3
	backlogObjectSize = 4 * BlockSize
	backlogImageSize  = 80 * backlogObjectSize
	// backlogBegins is the first message behind those that make the images.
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
	j, dir := backlog(rand.New(rand.NewPCG(1, 4)), 2), filepath.Join(memDir(t), "r")
	writes := 0
	r := create1(t, vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && op.Name == layerPath(dir, 2) {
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
		if aside := img.Aside(); (aside != nil) != (id == 2) {
			t.Fatalf("image %d: %+v", id, aside)
		} else if aside == nil {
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
		}}, filepath.Join(memDir(t), "r"))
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
