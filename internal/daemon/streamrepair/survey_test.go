package streamrepair

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"tidemark/internal/cluster/site"
)

func TestCopyThatCannotBeOpenedIsNotBroken(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	dir := site.Node{Data: data}.ReplicaDir("d")
	meta := filepath.Join(dir, "meta.db") // a link to itself, which not even root can open
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.Symlink(meta, meta)); err != nil {
		t.Fatal(err)
	}
	s := &survey{}
	if err := s.scanCopies(data); !errors.Is(err, syscall.ELOOP) || len(s.broken) > 0 {
		t.Errorf("%d copies count as broken: %v", len(s.broken), err)
	}
}
