package natsd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// openBelow counts the files below a folder that this process has open, deleted or not.
func openBelow(t *testing.T, dir string) (n int) {
	t.Helper()
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	if err != nil || len(descriptors) == 0 {
		t.Skip("the system does not list open files")
	}
	for _, descriptor := range descriptors {
		if name, _ := os.Readlink(descriptor); strings.HasPrefix(name, dir+"/") {
			n++
		}
	}
	return n
}

func TestPinnedBlocksAreBoundedAndReleased(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s := &Server{files: newStreamFiles(root, "")}
	const blocks = pinnedMax * 3 / 4
	for _, stream := range []string{"A", "B"} {
		writeBlocks(t, s.files.stream(stream), blocks)
	}
	s.PinOldest("missing")()
	for range 2 {
		releaseA, releaseB := s.PinOldest("A"), s.PinOldest("B")
		if a, all := openBelow(t, filepath.Join(root, "A")), openBelow(t, root); a != blocks || all != pinnedMax {
			t.Errorf("%d files are open, %d of them of the first stream", all, a)
		}
		releaseA()
		releaseB()
		if n := openBelow(t, root); n > 0 {
			t.Errorf("%d files stay open", n)
		}
	}
}

// writeBlocks gives a stream empty blocks, numbered from 1.
func writeBlocks(t *testing.T, b *blockFiles, count uint64) {
	t.Helper()
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for n := range count {
		if err := os.WriteFile(b.path(n+1), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFirstSyncOpensFewBlocksAtOnce(t *testing.T) {
	t.Parallel()
	f, most := newStreamFiles(t.TempDir(), t.TempDir()), 0
	b := f.stream(testStream)
	f.fsync = func(*os.File) error { most = max(most, len(b.handles.files)); return nil }
	writeBlocks(t, b, 99)
	if err := b.sync(); err != nil || most > 2 {
		t.Errorf("%d blocks were open at once: %v", most, err)
	}
}
