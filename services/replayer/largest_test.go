package replayer

import (
	"bytes"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// TestSmallFiles follows and resyncs on a file system whose files hold at most 64 KiB, so images span many files. An
// image that needs more than 4096 of them is quarantined, and the others continue.
func TestSmallFiles(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	west.followOn(vfs.NewLimited(vfs.OS(), 64<<10))
	east.own("")
	must[api.Image](east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 2 << 20})
	must[api.Image](east, api.ImageCreate, api.ImageCreateRequest{Image: "large", Size: 300 << 20})
	east.write("disk0", bytes.Repeat([]byte("a"), 300<<10), 1<<20)
	east.write("large", []byte("far"), 299<<20)
	west.follow()
	check := func(when string) {
		t.Helper()
		sitetest.Eventually(t, when+" the other image follows", func() bool {
			return west.shows(follow.Replaying, "")() && bytes.Equal(west.read("vms/prod/disk0"), east.read("vms/prod/disk0"))
		})
		if got := west.quarantined(); len(got) != 1 || got[0] != "large" {
			t.Errorf("%s %q are set aside", when, got)
		}
	}
	check("after the first sync")
	east.write("disk0", bytes.Repeat([]byte("b"), 200<<10), 1<<20+50<<10)
	east.write("large", []byte("farther"), 299<<20+4096)
	check("after a write")
	west.resync(1, false)
	check("after a resync")
	east.write("disk0", []byte("c"), 2<<20-1)
	check("after another write")
}
