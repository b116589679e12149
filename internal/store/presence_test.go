package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

// filesOf returns the names of all files in a folder and below.
func filesOf(t *testing.T, dir string) []string {
	t.Helper()
	var files []string
	err := filepath.WalkDir(dir, func(name string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			files = append(files, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// A copy without its metadata is no new one: nothing of it is deleted, whoever looks, and it
// goes on when they are back.
func TestLostMetadata(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "r")
	r := create1(t, vfs.OS(), dir)
	if err := replay(r, twoImages().messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	meta, aside := filepath.Join(dir, metaName), filepath.Join(t.TempDir(), "aside")
	if err := os.Rename(meta, aside); err != nil {
		t.Fatal(err)
	}
	before := filesOf(t, dir)
	for what, f := range map[string]func() error{
		"open":   func() error { _, err := Open(vfs.OS(), dir); return err },
		"create": func() error { _, err := Create(vfs.OS(), dir, testIdentity()); return err },
	} {
		if err := f(); !errors.Is(err, ErrLost) || fault.CodeOf(err) != fault.Corrupt || errors.Is(err, ErrNotFound) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if after := filesOf(t, dir); !slices.Equal(before, after) {
		t.Errorf("files before: %q, after: %q", before, after)
	}
	if err := os.Rename(aside, meta); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), dir)
	if _, ok := r.Lookup("a"); !ok {
		t.Error("the image is gone")
	}
	if err := errors.Join(r.Close(), Destroy(vfs.OS(), dir)); err != nil {
		t.Error(err)
	}
}

// Power is lost at every step of the making and the removal of a copy, between which it gets
// an image: it is there whole, or it is not, and can be made. It never seems to be lost.
func TestPowerCutInCreationAndRemoval(t *testing.T) {
	t.Parallel()
	for seed := range seeded.Each(t, sitetest.Rounds(uint64(10))) {
		rng := rand.New(rand.NewPCG(seed, 7))
		root := memDir(t)
		dir := filepath.Join(root, "replicas", "r")
		type image struct{ dir, at string }
		var images []image
		var crash *vfs.Crash
		crash = vfs.NewCrash(vfs.OS(), func(op vfs.Op) {
			to := memDir(t)
			if err := crash.Image(root, to, rng); err != nil {
				t.Fatal(err)
			}
			images = append(images, image{filepath.Join(to, "replicas", "r"), fmt.Sprintf("%s %s", op.Kind, filepath.Base(op.Name))})
		})
		r := inTurn(create1(t, crash, dir))
		if err := replay(r, twoImages().messages); err != nil {
			t.Fatal(err)
		}
		mustCheckpoint(t, r)
		if err := errors.Join(r.Close(), Destroy(crash, dir)); err != nil {
			t.Fatal(err)
		}
		for _, i := range images {
			r, err := Open(vfs.OS(), i.dir)
			if errors.Is(err, ErrNotFound) {
				r, err = Create(vfs.OS(), i.dir, testIdentity())
			}
			if err != nil {
				t.Errorf("seed %d, %s: %v", seed, i.at, err)
				continue
			}
			if err := r.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}
