package serve

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd"
)

// plain is a [content] in memory.
type plain []byte

func (b plain) ReadAt(_ context.Context, p []byte, offset uint64) error {
	copy(p, b[offset:])
	return nil
}

func (b plain) Extents(_ context.Context, _, length uint64) ([]nbd.Extent, error) {
	return []nbd.Extent{{Length: length}}, nil
}

func newOverlay(t *testing.T, fsys vfs.FS, folder string, base plain) *overlay {
	must(t, createOverlay(fsys, filepath.Join(folder, "0"), uint64(len(base))))
	must(t, fsys.SyncDir(folder))
	o, err := openOverlay(fsys, filepath.Join(folder, "0"), base, uint64(len(base)))
	must(t, err)
	t.Cleanup(func() { _ = o.close() })
	return o
}

// After a kill every answered write is there. After a power cut each byte has a value that it had since the last flush.
func TestOverlaySurvivesKillsAndPowerCuts(t *testing.T) {
	t.Parallel()
	const size = 40*sectorBytes + 100
	random, folder, cut := seeded.Rand(t), t.TempDir(), t.TempDir()
	base := plain(bytes.Repeat([]byte{255}, size))
	reopened := func(folder string) []byte {
		o, err := openOverlay(vfs.OS(), filepath.Join(folder, "0"), base, size)
		must(t, err)
		defer func() { must(t, errors.Join(o.data.Close(), o.states.Close())) }()
		return copyOut(t, o, size)
	}
	var crash *vfstest.Crash
	var versions [][]byte
	powerCut := func(vfstest.Op) {
		if versions == nil {
			return
		}
		must(t, errors.Join(os.RemoveAll(cut), crash.Image(folder, cut, random)))
		for at, b := range reopened(cut) {
			known := false
			for _, v := range versions {
				known = known || v[at] == b
			}
			if !known {
				versions = nil
				t.Errorf("after a power cut, byte %d is %d", at, b)
				return
			}
		}
	}
	crash = vfstest.NewCrash(vfs.OS(), powerCut)
	o, model := newOverlay(t, crash, folder, base), []byte(base)
	versions = [][]byte{model}
	for step := byte(1); step <= 40 && !t.Failed(); step++ {
		offset := random.Uint64N(size)
		length := 1 + random.Uint64N(min(size-offset, 5*sectorBytes))
		var p []byte
		if random.IntN(3) > 0 {
			p = bytes.Repeat([]byte{step}, int(length))
		}
		model = bytes.Clone(model)
		clear(model[offset:][:length])
		copy(model[offset:], p)
		versions = append(versions, model)
		must(t, o.change(t.Context(), p, offset, length))
		if !bytes.Equal(reopened(folder), model) {
			t.Fatalf("a kill after step %d loses a write", step)
		}
		if random.IntN(4) == 0 {
			must(t, o.flush())
			versions = [][]byte{model}
		}
	}
	versions = nil
}

func TestOnlyAFailedSyncBreaksAnOverlay(t *testing.T) {
	t.Parallel()
	var failing vfstest.OpKind
	fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == failing {
			return syscall.ENOSPC
		}
		return nil
	})
	base, p := plain(filled("a")), filled("b")
	o := newOverlay(t, fsys, t.TempDir(), base)
	if failing = vfstest.OpWrite; o.change(t.Context(), p, 0, chunk) == nil || !bytes.Equal(copyOut(t, o, chunk), base) {
		t.Error("a write to a full disk has succeeded, or shows")
	}
	failing = ""
	must(t, o.change(t.Context(), p, 0, chunk))
	for _, failing = range []vfstest.OpKind{vfstest.OpSync, ""} {
		if o.flush() == nil {
			t.Error("a flush succeeds although a sync has failed")
		}
	}
}
