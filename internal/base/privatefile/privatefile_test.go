package privatefile

import (
	"errors"
	"os"
	"path/filepath"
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
	if err := errors.Join(os.Chmod(path, 0o644), ReplaceDurably(path, "third")); err != nil {
		t.Fatal(err)
	}
	holds("third")
}
