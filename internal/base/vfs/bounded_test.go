package vfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

// counting counts the files that are open below it.
type counting struct {
	vfs.FS
	open, most atomic.Int64
}

func (c *counting) Open(name string) (vfs.File, error)   { return c.count(c.FS.Open(name)) }
func (c *counting) Create(name string) (vfs.File, error) { return c.count(c.FS.Create(name)) }

func (c *counting) count(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	if n := c.open.Add(1); n > c.most.Load() {
		c.most.Store(n)
	}
	return countedFile{file, c}, nil
}

type countedFile struct {
	vfs.File
	fs *counting
}

func (f countedFile) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

// TestBounded uses many files from many goroutines, each of which finds what it wrote.
func TestBounded(t *testing.T) {
	const files, most, users = 40, 5, 4
	below := &counting{FS: vfs.OS()}
	b := vfs.NewBounded(below, most)
	dir := t.TempDir()
	var running sync.WaitGroup
	for user := range users {
		running.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(user), 1))
			var all [files]vfs.File
			var want [files]byte
			for i := range all {
				f, err := b.Create(filepath.Join(dir, fmt.Sprintf("%d-%d", user, i)))
				if err != nil {
					t.Error(err)
					return
				}
				all[i] = f
			}
			for range 500 {
				i := rng.IntN(files)
				got := []byte{0}
				if n, err := all[i].ReadAt(got, 7); n == 1 && got[0] != want[i] || n == 0 && want[i] != 0 {
					t.Errorf("read %d of %d bytes, %d instead of %d, %v", n, 1, got[0], want[i], err)
				}
				want[i] = byte(1 + rng.IntN(255))
				if _, err := all[i].WriteAt([]byte{want[i]}, 7); err != nil {
					t.Error(err)
				}
			}
			for _, f := range all {
				if err := errors.Join(f.Sync(), f.Close()); err != nil {
					t.Error(err)
				}
			}
			if _, err := all[0].ReadAt([]byte{0}, 0); !errors.Is(err, fs.ErrClosed) {
				t.Errorf("read of a closed file: %v", err)
			}
		})
	}
	running.Wait()
	if n := below.most.Load(); n > most+users || below.open.Load() != 0 {
		t.Errorf("%d files were open, %d are still", n, below.open.Load())
	}
}

// TestBoundedSyncsBeforeItCloses has the disk fail when a file is synced to make room for
// others: it stays open, and its user hears of it whenever it asks.
func TestBoundedSyncsBeforeItCloses(t *testing.T) {
	broken := errors.New("broken disk")
	dir := t.TempDir()
	var failing atomic.Bool
	below := &counting{FS: vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if failing.Load() && op.Kind == vfstest.OpSync && filepath.Base(op.Name) == "0" {
			return broken
		}
		return nil
	})}
	b := vfs.NewBounded(below, 2)
	failing.Store(true)
	var files []vfs.File
	for i := range 6 {
		f, err := b.Create(filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := f.WriteAt([]byte("x"), 0); err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	failing.Store(false)
	for range 2 {
		if err := files[0].Sync(); !errors.Is(err, broken) {
			t.Errorf("the file that could not be synced: %v", err)
		}
	}
	for _, f := range files[1:] {
		if err := f.Sync(); err != nil {
			t.Error(err)
		}
	}
	if n := below.open.Load(); n != 2 {
		t.Errorf("%d files are open", n)
	}
}

// TestBoundedBelowItsBound opens files when the process may have fewer than was thought.
func TestBoundedBelowItsBound(t *testing.T) {
	b := vfs.NewBounded(vfs.OS(), 1000)
	dir := t.TempDir()
	var files []vfs.File
	open := func() {
		t.Helper()
		f, err := b.Create(filepath.Join(dir, fmt.Sprint(len(files))))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
		if _, err := f.WriteAt(bytes.Repeat([]byte{byte(len(files))}, 10), 0); err != nil {
			t.Fatal(err)
		}
	}
	for range 10 {
		open()
	}
	var limit syscall.Rlimit
	highest, err := os.Open(dir)
	if err := errors.Join(err, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}
	less := limit
	less.Cur = uint64(highest.Fd()) // all below are taken
	if err := errors.Join(highest.Close(), syscall.Setrlimit(syscall.RLIMIT_NOFILE, &less)); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Error(err)
		}
	}()
	for range 10 {
		open()
	}
	for i, f := range files {
		got := make([]byte, 10)
		if _, err := f.ReadAt(got, 0); err != nil || got[9] != byte(i+1) {
			t.Errorf("file %d holds %v, %v", i, got, err)
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
}
