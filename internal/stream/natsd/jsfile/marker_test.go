package jsfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTornEndOfTheLongestJournalIsMoved(t *testing.T) {
	t.Parallel()
	dir, stream := t.TempDir(), "JOURNAL_"+strings.Repeat("x", 242)
	s, blocks := NewSyncer(storeIn(dir)), blocksOf(StreamFolder(dir, stream))
	err := errors.Join(os.MkdirAll(blocks.dir, 0o700), os.WriteFile(blocks.path(2), nil, 0o600), s.stream(stream).marker.write(1))
	if err := errors.Join(err, s.MoveUnsynced(stream)); err != nil {
		t.Fatal(err)
	}
	if moved, _ := filepath.Glob(filepath.Join(dir, tornFolder, "*", "2.blk")); len(moved) != 1 {
		t.Errorf("moved: %v", moved)
	}
}
