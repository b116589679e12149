package journal

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
)

// spoilFirstBlock changes the beginning of the only layer in a store's folder, and checks that it then gives EIO.
func spoilFirstBlock(t *testing.T, folder string, dev nbd.Device) {
	t.Helper()
	file, err := os.OpenFile(filepath.Join(folder, "layers", "1.img"), os.O_WRONLY, 0)
	wantNil(t, err)
	wantNil(t, second(file.WriteAt([]byte("8 bytes!"), 0)), file.Close())
	if err := dev.ReadAt(t.Context(), make([]byte, 4096), 0); nbd.Errno(err) != wire.EIO {
		t.Fatalf("the bad block: %v", err)
	}
}

func TestOwnerWithABadBlockStaysHealthy(t *testing.T) {
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), hasty)
	create(t, r.d, "disk0", 1<<20)
	dev, data := open(t, r.s, "vms/prod/disk0"), pattern(1, 8192)
	write(t, dev, data, 0, false)
	wantNil(t, r.d.opened.Applier.Drain(t.Context()))
	spoilFirstBlock(t, r.d.dir.Folder(), dev)
	sitetest.Eventually(t, "the damage is reported", func() bool { return r.report(r.d.dir.ID).Damaged })
	if got := r.report(r.d.dir.ID); got.Condition != events.CopySound || got.Failing != "" {
		t.Errorf("%+v", got)
	}
	if got := must(t, r.at, r.d, api.ImageRepair, api.ImageRequest{Image: "disk0"}); got.Damaged != 1 || got.Repaired != 0 || len(got.Left) != 1 {
		t.Errorf("%+v", got)
	}
	write(t, dev, data[:4096], 0, false)
	if !bytes.Equal(read(t, dev, 0, len(data)), data) {
		t.Error("the overwritten block is wrong")
	}
	sitetest.Eventually(t, "its end is reported", func() bool { return !r.report(r.d.dir.ID).Damaged })
}

func TestBadBlockOfALocalImage(t *testing.T) {
	t.Parallel()
	_, s, d, _ := owning(t, 1<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	dev, data := open(t, s, localExport), pattern(1, 4096)
	write(t, dev, data, 0, false)
	j, err := d.opened.local.current()
	wantNil(t, err, j.Applier.Drain(t.Context()))
	spoilFirstBlock(t, d.dir.Local().Folder, dev)
	if got := d.localStatus().Error.String(); !strings.Contains(got, "local image disk0 cannot be read at 0 (4KiB)") {
		t.Errorf("the status says %q", got)
	}
	write(t, dev, data, 0, false)
	wantNil(t, j.Applier.Drain(t.Context()))
	if got := d.localStatus().Error.String(); got != "" || !bytes.Equal(read(t, dev, 0, len(data)), data) {
		t.Errorf("after it was overwritten: %q", got)
	}
}
