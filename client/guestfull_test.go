package client_test

import (
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/gateway"
	"tidemark/internal/proto/api"
)

// fillable returns a disk that refuses writes while full is set. Unless it is copy-on-write, the files that a
// gateway overwrites in place still take them.
func fillable(full *atomic.Bool, copyOnWrite bool) vfs.FS {
	inPlace := func(name string) bool { return name == "spare" || strings.HasPrefix(name, "bindings.") }
	return vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if full.Load() && op.Kind == vfstest.OpWrite && (copyOnWrite || !inPlace(filepath.Base(op.Name))) {
			return syscall.ENOSPC
		}
		return nil
	})
}

func TestGatewayRemembersWritesThatItsFullDiskCouldNotLog(t *testing.T) {
	t.Parallel()
	for name, after := range map[string]func(*atomic.Bool, session){
		"killed while the disk is full": func(*atomic.Bool, session) {},
		"killed after further writes":   func(full *atomic.Bool, guest session) { full.Store(false); guest.put(4, 'c') },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			var full atomic.Bool
			h := s.host("h", gateway.Config{FS: fillable(&full, false)})
			guest := h.connect().put(0, 'a')
			point := s.point()
			full.Store(true)
			after(&full, guest.put(2, 'b'))
			h.kill()
			full.Store(false)
			s.promoteByForce(point)
			h.start()
			h.connect().wantEIO()
		})
	}
}

func TestRightTakenOnAFullDiskOutlastsARestart(t *testing.T) {
	t.Parallel()
	for name, spaceReturns := range map[string]bool{"while it is full": false, "after space has returned": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			var full atomic.Bool
			h := s.host("h", gateway.Config{FS: fillable(&full, false)})
			guest := h.connect()
			full.Store(true)
			if guest.put(0, 'a'); spaceReturns {
				full.Store(false)
				guest.put(1, 'b')
			}
			h.kill()
			full.Store(false)
			h.start()
			h.connect().disconnect()
			s.wantMode("h", "write")
		})
	}
}

func TestGatewayThatCanStoreNothingRefusesWrites(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	var full atomic.Bool
	guest := s.host("h", gateway.Config{FS: fillable(&full, true)}).connect().put(0, 'a')
	full.Store(true)
	s.wantError("a write", <-guest.begin(0, 'a', false), "no_space")
	guest.want("a")
	full.Store(false)
	guest.put(1, 'b').want("ab")
}

func TestImageClosedOnAFullDiskIsRemembered(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	var full atomic.Bool
	h := s.host("h", gateway.Config{FS: fillable(&full, false)})
	guest := h.connect().put(0, 'a')
	point := s.point()
	full.Store(true)
	guest.put(2, 'b').disconnect()
	h.kill()
	full.Store(false)
	s.promoteByForce(point)
	h.start()
	h.connect().wantEIO().disconnect()
	s.clearImage()
	h.awaitLeft()
}

func TestLossOnAFullDiskOutlastsARestart(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	var full atomic.Bool
	h := s.host("h", gateway.Config{FS: fillable(&full, false)})
	guest := h.connect()
	full.Store(true)
	s.dismiss(api.ClientEvict)
	guest.wantEIO()
	h.kill()
	full.Store(false)
	h.start()
	h.connect().wantEIO()
}
