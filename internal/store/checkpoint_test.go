package store

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

func TestInPieces(t *testing.T) {
	const size = ObjectSizeDefault
	a, b := &layer{number: 1}, &layer{number: 2}
	object := func(l *layer, index, load uint64) dirtyRange {
		return dirtyRange{l, index * size, (index + 1) * size, load}
	}
	for name, c := range map[string]struct{ objects, want []dirtyRange }{
		"little, far apart": {
			[]dirtyRange{object(a, 900, 1), object(a, 2, 1)},
			[]dirtyRange{{a, 2 * size, 901 * size, 2}},
		},
		"two files": {
			[]dirtyRange{object(b, 0, 1), object(a, 1, 1)},
			[]dirtyRange{object(a, 1, 1), object(b, 0, 1)},
		},
		"a full one among others": {
			[]dirtyRange{object(a, 0, 1), object(a, 1, 2*pieceLoad), object(a, 2, 1)},
			[]dirtyRange{object(a, 0, 1), {a, size, size * 3 / 2, pieceLoad}, {a, size * 3 / 2, 2 * size, pieceLoad}, object(a, 2, 1)},
		},
	} {
		if got := inPieces(c.objects, pieceLoad); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestRipe(t *testing.T) {
	const size = ObjectSizeDefault
	for load, want := range map[uint64]bool{writeLoad(BlockSize): true, size / sparsePart: true, size/sparsePart + 1: false, size - 1: false, size: true} {
		if got := worthEarlyWriteback(load, size); got != want {
			t.Errorf("a load of %d: %v", load, got)
		}
	}
}

// Several files are under way at a time. What was written back is left alone until it changes again, also by
// the checkpoint, and is not committed before that.
func TestWriteBack(t *testing.T) {
	t.Parallel()
	var calls []string
	r := create1(t, watchedFS{vfs.OS(), func(what, _ string) {
		if what == "start" || what == "await" {
			calls = append(calls, what)
		}
	}}, filepath.Join(sitetest.MemoryFolder(t), "r"))
	j := backlog(rand.New(rand.NewPCG(1, 6)), 0)
	for range 2 {
		whole := make([]byte, backlogObjectSize)
		j.batch(events.Written{Image: 1, Data: whole}, events.Written{Image: 2, Data: whole}, events.Written{Image: 3, Data: whole})
	}
	j.batch(events.Written{Image: 1, Data: make([]byte, BlockSize)})
	for _, end := range []int{backlogBegins + 1, backlogBegins + 2} {
		calls = nil
		if err := errors.Join(replay(r, j.messages[:end]), r.WriteBack(), r.WriteBack()); err != nil {
			t.Fatal(err)
		}
		if want := []string{"start", "start", "start", "await", "await", "await"}; !slices.Equal(calls, want) {
			t.Errorf("up to message %d: %v", end, calls)
		}
	}
	if mark, _ := r.Committed(); mark.Position != 0 {
		t.Errorf("%v is committed", mark.Position)
	}
	calls = nil
	if err := errors.Join(replay(r, j.messages), r.WriteBack()); err != nil || len(calls) > 0 {
		t.Errorf("an object that is filling up: %v, %v", calls, err)
	}
	if mark := mustCheckpoint(t, r); mark != j.mark || !slices.Equal(calls, []string{"start", "await"}) {
		t.Errorf("a checkpoint at %v after %v", mark.Position, calls)
	}
}

// However a spread writeback ends, it leaves no piece to the checkpoint's sync.
func TestSpreadWriteBack(t *testing.T) {
	t.Parallel()
	const pieces = ObjectSizeDefault / spreadPieceLoad
	for name, c := range map[string]struct {
		goesOn, contended bool
		rests             int
	}{"in no hurry": {true, false, pieces}, "in a hurry": {false, false, 1}, "while a checkpoint waits": {true, true, 1}} {
		started, rests := 0, 0
		r := create1(t, watchedFS{vfs.OS(), func(what, _ string) {
			if what == "start" {
				started++
			}
		}}, filepath.Join(sitetest.MemoryFolder(t), "r"))
		j := newJournal(rand.New(rand.NewPCG(1, 8)).IntN)
		j.claim(1)
		j.batch(events.ImageCreated{Image: 1, Name: "disk", Size: ObjectSizeDefault, ObjectSize: ObjectSizeDefault})
		for at := uint64(0); at < ObjectSizeDefault; at += events.PayloadMax {
			j.batch(events.Written{Image: 1, Offset: at, Data: bytes.Repeat([]byte{1}, events.PayloadMax)})
		}
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		var others errgroup.Group
		err := r.SpreadWriteBack(func(time.Duration) bool {
			if rests++; started != rests {
				t.Errorf("%s: %d pieces before rest %d", name, started, rests)
			}
			if c.contended {
				others.Go(func() error { _, err := r.Checkpoint(t.Context()); return err })
				for !r.core.checkpointing.wanted() {
					runtime.Gosched()
				}
			}
			return c.goesOn
		})
		if err := errors.Join(err, others.Wait()); err != nil {
			t.Fatal(err)
		}
		if mark := mustCheckpoint(t, r); mark != j.mark || started != pieces || rests != c.rests {
			t.Errorf("%s: a checkpoint at %v after %d pieces and %d rests", name, mark.Position, started, rests)
		}
	}
}

// The kernel may report a page that it could not write only once, to the first caller that waits for it.
func TestAFailedWriteBackIsNotForgotten(t *testing.T) {
	t.Parallel()
	r := create1(t, vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(vfstest.OpWriteback, 2, errInjected)), filepath.Join(sitetest.MemoryFolder(t), "r"))
	j := backlog(rand.New(rand.NewPCG(1, 7)), 1)
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := r.WriteBack(); !errors.Is(err, errInjected) {
			t.Fatal(err)
		}
	}
	checkFailed(t, r, j)
}

func TestNoPieceReachesOverWhatIsToWait(t *testing.T) {
	t.Parallel()
	l := &layer{}
	got := inPieces([]dirtyRange{{l, 0, 10, 1}, {l, 20, 30, 1}, {l, 30, 40, 0}, {l, 40, 50, 1}}, pieceLoad)
	if want := []dirtyRange{{l, 0, 30, 2}, {l, 40, 50, 1}}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
