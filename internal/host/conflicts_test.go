package host

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/store"
)

// A crash at the end of a removal leaves the folder of a replaced copy without a store.
func TestInterruptedRemovalOfAReplacedCopyIsFinished(t *testing.T) {
	dir := filepath.Join(sitetest.Folder(t), "copy")
	left := store.RefusedDir(dir, "1")
	if err := os.Mkdir(left, 0o700); err != nil {
		t.Fatal(err)
	}

	conflicts := OpenConflicts(vfs.OS(), dir, slog.New(slog.DiscardHandler))
	defer conflicts.Close()
	if len(conflicts.replaced) > 0 {
		t.Errorf("%d replaced copies are open", len(conflicts.replaced))
	}
	if _, err := os.Stat(left); !os.IsNotExist(err) {
		t.Errorf("the folder is still there: %v", err)
	}
}
