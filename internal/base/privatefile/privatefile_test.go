package privatefile

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestCreateKeepsAFileAndReplaceMakesItPrivate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	holds := func(want string) {
		t.Helper()
		text, _ := os.ReadFile(path)
		files, _ := os.ReadDir(filepath.Dir(path))
		info, err := os.Stat(path)
		if err != nil || info.Mode() != 0o600 || string(text) != want || len(files) != 1 {
			t.Fatalf("%q instead of %q, in %v among %v: %v", text, want, info, files, err)
		}
	}
	if err := Create(path, "first"); err != nil {
		t.Fatal(err)
	}
	if err := Create(path, "second"); !errors.Is(err, os.ErrExist) {
		t.Errorf("created twice: %v", err)
	}
	holds("first")
	if err := errors.Join(os.Chmod(path, 0o644), Replace(path, "third")); err != nil {
		t.Fatal(err)
	}
	holds("third")
}

func TestContentIsSyncedBeforeTheNameAndTheFolderAfter(t *testing.T) {
	for _, c := range []struct{ ofFolder, want error }{{nil, nil}, {syscall.EIO, syscall.EIO}, {syscall.EINVAL, nil}} {
		folder := t.TempDir()
		d, err := NewDraft(filepath.Join(folder, "f"))
		if err != nil {
			t.Fatal(err)
		}
		named := map[string]bool{} // by what was synced
		d.fsync = func(f *os.File) error {
			_, err := os.Stat(d.path)
			named[f.Name()] = err == nil
			if f.Name() == folder {
				return c.ofFolder
			}
			return nil
		}
		if err := d.Commit("key"); !errors.Is(err, c.want) || !maps.Equal(named, map[string]bool{d.temp.Name(): false, folder: true}) {
			t.Errorf("the folder's sync returns %v: %v, after %v", c.ofFolder, err, named)
		}
		d.Discard()
	}
}
