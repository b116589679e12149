package natsd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/fault"
)

// Permissions do not stop root, so the block is replaced by a link to itself, which no user can open.
func TestBlockThatCannotBeOpenedStopsTheStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	acknowledged := killOne(t, dir)
	blocks, _ := filepath.Glob(filepath.Join(streamsFolder(dir), "JOURNAL*", "msgs", "1.blk"))
	if len(blocks) != 1 {
		t.Fatalf("the journal's first blocks: %q", blocks)
	}
	block, kept := blocks[0], filepath.Join(dir, "kept")
	if err := errors.Join(os.Rename(block, kept), os.Symlink(block, block)); err != nil {
		t.Fatal(err)
	}
	s, err := Start(t.Context(), config(dir))
	if err == nil {
		s.Stop()
	}
	if fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), block) {
		t.Fatalf("the start does not refuse %s: %v", block, err)
	}
	if err := errors.Join(os.Remove(block), os.Rename(kept, block)); err != nil {
		t.Fatal(err)
	}
	connect(t, start(t, config(dir))).mustHold(1, acknowledged)
}
