package vfstest

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/seeded"
)

func TestFaulty(t *testing.T) {
	injected := errors.New("injected")
	f := NewFaulty(vfs.OS(), FailNth(OpWrite, 2, injected))
	name := filepath.Join(t.TempDir(), "f")
	file, err := f.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for n := 1; n <= 3; n++ {
		_, err := file.WriteAt([]byte("abcd"), int64(4*n))
		if (n == 2) != errors.Is(err, injected) {
			t.Errorf("write %d: %v", n, err)
		}
	}
	if n := f.Count(OpWrite); n != 3 {
		t.Errorf("%d writes were counted", n)
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != "\x00\x00\x00\x00abcdab\x00\x00abcd" {
		t.Errorf("content %q, %v", got, err)
	}
}

// TestCrashImages demands that what was synced is always there, and that what was not
// is sometimes there, sometimes not, and sometimes torn.
func TestCrashImages(t *testing.T) {
	root := t.TempDir()
	c := NewCrash(vfs.OS(), nil)
	write := func(f vfs.File, b byte) {
		if _, err := f.WriteAt(bytes.Repeat([]byte{b}, 2*sectorSize), 0); err != nil {
			t.Fatal(err)
		}
	}
	synced, err := c.Create(filepath.Join(root, "synced"))
	if err != nil {
		t.Fatal(err)
	}
	defer synced.Close()
	write(synced, 'a')
	if err := errors.Join(synced.Sync(), c.SyncDir(root)); err != nil {
		t.Fatal(err)
	}
	write(synced, 'b')
	fresh, err := c.Create(filepath.Join(root, "fresh"))
	if err != nil {
		t.Fatal(err)
	}
	defer fresh.Close()
	write(fresh, 'c')
	if err := fresh.Sync(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "other"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	seen := make(map[string]int)
	for seed := range seeded.Each(t, 200) {
		dst := filepath.Join(t.TempDir(), "image")
		if err := c.Image(root, dst, rand.New(rand.NewPCG(seed, 1))); err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(filepath.Join(dst, "synced"))
		if err != nil {
			t.Fatal(err)
		}
		seen[string([]byte{got[0], got[sectorSize]})]++
		if len(bytes.Trim(got, "ab")) > 0 || len(got) != 2*sectorSize {
			t.Fatalf("something else survived: %q", got)
		}
		switch got, err := os.ReadFile(filepath.Join(dst, "fresh")); {
		case errors.Is(err, fs.ErrNotExist):
			seen["vanished"]++
		case err != nil || got[0] != 'c':
			t.Fatalf("a synced file without a synced name: %q, %v", got, err)
		}
		if _, err := os.Stat(filepath.Join(dst, "other")); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range []string{"aa", "ab", "ba", "bb", "vanished"} {
		if seen[want] == 0 {
			t.Errorf("%s was never seen: %v", want, seen)
		}
	}
}
