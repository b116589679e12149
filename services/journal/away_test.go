package journal

import (
	"bytes"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
)

// A disk that fails for a moment costs nothing that was acknowledged: the journal has it.
func TestDiskThatWasAway(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	var away atomic.Bool
	var failed atomic.Int32
	s, _ := with(t, at, func(d *Deps) {
		d.FS = vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
			if !away.Load() || op.Kind != vfs.OpWrite || !strings.HasSuffix(op.Name, ".img") {
				return nil
			}
			failed.Add(1)
			return syscall.EIO
		})
	})
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	away.Store(true)
	write(t, dev, pattern(1, 4096), 0, true)
	sitetest.Eventually(t, "it was tried some times", func() bool { return failed.Load() > 4 })
	away.Store(false)
	got := make([]byte, 4096)
	sitetest.Eventually(t, "the image has it", func() bool {
		l, err := d.current()
		if err != nil {
			return false
		}
		image, _ := l.Replica.Lookup("disk0")
		_, err = image.ReadAt(got, 0)
		return err == nil && image.Aside() == nil && bytes.Equal(got, pattern(1, 4096))
	})
}
