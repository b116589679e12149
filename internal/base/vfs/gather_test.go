package vfs

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// someReads fills three files with noise, and returns random reads of them, and what each should find.
func someReads(t *testing.T, fsys FS, count int) (reads []Read, want [][]byte) {
	t.Helper()
	const size = 64 * pageSize
	noise := rand.NewChaCha8([32]byte{})
	rng, files, contents := rand.New(noise), make([]*Large, 3), make([][]byte, 3)
	for i := range files {
		files[i], contents[i] = NewLarge(fsys, filepath.Join(t.TempDir(), fmt.Sprint(i))), make([]byte, size)
		_, _ = noise.Read(contents[i])
		_, err := files[i].WriteAt(contents[i], 0)
		if err := errors.Join(err, files[i].Sync()); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = files[i].Close() })
	}
	for range count {
		i, off, length := rng.IntN(len(files)), rng.IntN(size/2), 1+rng.IntN(3*pageSize)
		reads, want = append(reads, Read{File: files[i], Off: int64(off), Data: make([]byte, length)}), append(want, contents[i][off:][:length])
	}
	return reads, want
}

// countDone checks the reads that are done, and that no file has stayed locked.
func countDone(t *testing.T, reads []Read, want [][]byte) (done int) {
	t.Helper()
	for i, r := range reads {
		if r.Done {
			if done++; !bytes.Equal(r.Data, want[i]) {
				t.Errorf("read %d has other bytes than the file", i)
			}
		}
		if f, ok := r.File.parts.Load().first(0, 1).file.(*boundedFile); ok {
			if !f.mu.TryLock() {
				t.Fatalf("the file of read %d is still locked", i)
			}
			f.mu.Unlock()
		}
	}
	return done
}

// needCachedReads skips a test unless the system has queues, and can read a file without waiting.
func needCachedReads(t *testing.T) {
	t.Helper()
	f := openForTest(t, unix.O_RDWR)
	_, err := unix.Preadv2(int(f.Fd()), [][]byte{{0}}, 0, unix.RWF_NOWAIT)
	if err != nil || (&queuePool{left: 1}).take() == nil {
		t.Skipf("the system has no queue, or: %v", err)
	}
}

func TestReadCachedServesWhatItCan(t *testing.T) {
	needCachedReads(t)
	reads, want := someReads(t, NewBounded(OS(), 3), queueWrites+5)
	reads[0].Off = 64*pageSize - int64(len(reads[0].Data)) + 1 // beyond the end
	reads[1].File = NewLarge(OS(), "never written")
	ReadCached(reads)
	if done := countDone(t, reads, want); reads[0].Done || reads[1].Done || done != queueWrites-2 {
		t.Errorf("%d reads are done", done)
	}
}

// wrapping hides the descriptors of the files that it creates.
type wrapping struct{ FS }

func (w wrapping) Create(name string) (File, error) {
	f, err := w.FS.Create(name)
	return struct{ File }{f}, err
}

func TestReadCachedLeavesTheRest(t *testing.T) {
	for name, c := range map[string]struct {
		fsys FS
		pool *queuePool
		drop bool // the files leave the page cache
	}{
		"no queue":       {NewBounded(OS(), 3), &queuePool{}, false},
		"refused":        {NewBounded(OS(), 3), &queuePool{idle: []*aioQueue{{}}}, false},
		"few open":       {NewBounded(OS(), 1), &readQueues, false},
		"another's file": {NewBounded(wrapping{OS()}, 3), &readQueues, false},
		"on the disk":    {NewBounded(OS(), 3), &readQueues, true},
	} {
		reads, want := someReads(t, c.fsys, 20)
		for _, r := range reads {
			if f, ok := r.File.parts.Load().files[0].(*boundedFile); ok && c.drop {
				fd, _ := f.pin()
				_ = unix.Fadvise(int(fd), 0, 0, unix.FADV_DONTNEED)
				f.mu.RUnlock()
			}
		}
		readQueued(c.pool, reads)
		// A fast disk may deliver while the system still looks at the reads.
		if countDone(t, reads, want); !c.drop && !slices.ContainsFunc(reads, func(r Read) bool { return !r.Done }) {
			t.Errorf("%s: all reads are done", name)
		}
	}
}
