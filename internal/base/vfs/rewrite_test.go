package vfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// deletedFile returns an open file with some content, whose name is deleted.
func deletedFile(t *testing.T, fsys *Tracker, content []byte) (File, Tracked) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	f, err := fsys.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	tracked := fsys.Files()[0]
	if _, err = f.WriteAt(content, 0); err != nil || tracked.Detached() {
		t.Fatalf("detached before it is deleted, or %v", err)
	}
	if err := os.Remove(name); err != nil || !tracked.Detached() {
		t.Fatalf("not detached once it is deleted, or %v", err)
	}
	return f, tracked
}

func unlimited(int) error { return nil }

func noVacating() error { return nil }

func TestRewriteKeepsConcurrentChangesAndHoles(t *testing.T) {
	const data, size = 8 * rewriteChunk, 1 << 30
	want := bytes.Repeat([]byte{1}, data)
	f, tracked := deletedFile(t, Track(NewBounded(OS(), 4)), want)
	if err := f.Truncate(size); err != nil {
		t.Fatal(err)
	}
	var writer sync.WaitGroup
	done := make(chan struct{})
	writer.Go(func() {
		for i := 0; ; i++ {
			at := i * 7919 % (data / pageSize) * pageSize
			page := want[at : at+pageSize]
			var err error
			if clear(page); i%3 == 0 {
				err = f.PunchHole(int64(at), pageSize)
			} else {
				page[0] = byte(i)
				_, err = f.WriteAt(page, int64(at))
			}
			if err != nil {
				t.Error(err)
			}
			select {
			case <-done:
				return
			default:
			}
		}
	})
	err := tracked.Rewrite(unlimited, noVacating)
	close(done)
	if writer.Wait(); err != nil || tracked.Detached() || tracked.Allocated() > 2*data {
		t.Fatalf("detached: %v, %d bytes allocated, %v", tracked.Detached(), tracked.Allocated(), err)
	}
	named, err := OS().Open(tracked.Name())
	if err != nil {
		t.Fatal(err)
	}
	defer named.Close()
	got := make([]byte, data)
	_, err = named.ReadAt(got, 0)
	if n, _ := named.Size(); err != nil || n != size || !bytes.Equal(got, want) {
		t.Errorf("the new file has %d bytes, and differs: %v, %v", n, !bytes.Equal(got, want), err)
	}
}

func TestDeletedFileKeepsItsDescriptor(t *testing.T) {
	fsys, refused := Track(NewBounded(OS(), 1)), errors.New("refused")
	_, tracked := deletedFile(t, fsys, []byte("only copy"))
	other, err := fsys.Create(filepath.Join(t.TempDir(), "other")) // beyond the limit
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if err := tracked.Rewrite(unlimited, func() error { return refused }); !errors.Is(err, refused) {
		t.Fatal(err)
	}
	err = tracked.Rewrite(unlimited, noVacating)
	if got, _ := os.ReadFile(tracked.Name()); err != nil || string(got) != "only copy" {
		t.Errorf("%q, %v", got, err)
	}
}
