package journal

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/store"
)

// An owner's copy without its metadata is not taken for a new one: it is refused with what is
// missing, nothing of it is deleted, and with its metadata back it has all that it had. Until
// then the directory can be given up, so that another site's copy can be followed.
func TestCopyWithoutMetadataIsKept(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	stop()

	dir := at.Node.ReplicaDir(d.dir.ID)
	meta, aside := filepath.Join(dir, "meta.db"), filepath.Join(t.TempDir(), "meta.db")
	wantNil(t, os.Rename(meta, aside))
	s, stop = start(t, at)
	request := &events.AcquireRequested{
		Assignment: events.Assignment{Directory: d.dir.ID, Role: events.Master}, Pool: d.dir.Name.Pool, Path: d.dir.Name.Path,
	}
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.Patience)
	defer cancel()
	if _, err := s.Acquire(ctx, request); !errors.Is(err, store.ErrLost) || !strings.Contains(err.Error(), dir) {
		t.Errorf("acquire: %v", err)
	}
	for _, remove := range []bool{false, true} {
		_, _, err := s.Release(ctx, &events.ReleaseRequested{
			Assignment: request.Assignment, Pool: d.dir.Name.Pool, Path: d.dir.Name.Path, Demote: !remove, Remove: remove, IfEmpty: remove,
		})
		if (err != nil) != remove {
			t.Errorf("release, to remove what is empty: %v: %v", remove, err)
		}
	}
	stop()
	if layers, err := os.ReadDir(filepath.Join(dir, "layers")); err != nil || len(layers) == 0 {
		t.Errorf("%d layers are left, %v", len(layers), err)
	}

	wantNil(t, os.Rename(aside, meta))
	s, _ = start(t, at)
	if d = acquire(t, s); len(d.opened.Replica.Images()) != 1 {
		t.Error("the image is gone")
	}
}
