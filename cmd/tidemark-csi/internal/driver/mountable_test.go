package driver

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func TestAClaimIsRoundedUpToWhatCanBeMounted(t *testing.T) {
	for _, c := range []struct {
		fs, flag    string
		least, most int64
		size        uint64
		code        codes.Code
	}{
		{fs: "", least: 100 << 10, size: 8 << 20},
		{fs: "ext4", least: 1, most: 8 << 20, size: 8 << 20},
		{fs: "ext4", least: 9 << 20, size: 9 << 20},
		{fs: "xfs", least: 9 << 20, size: 300 << 20},
		{fs: "xfs"},
		{fs: "raw", least: 4096, size: 4096},
		{fs: "ext4", most: 4 << 20, code: codes.OutOfRange},
		{fs: "xfs", least: 1, most: 299 << 20, code: codes.OutOfRange},
		{fs: "ext4", flag: "remount", code: codes.InvalidArgument},
	} {
		use := &csi.VolumeCapability{
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
			AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: c.fs, MountFlags: []string{c.flag}}},
		}
		if c.fs == "raw" {
			use.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
		}
		o, err := optionsOf(&csi.CreateVolumeRequest{
			CapacityRange: &csi.CapacityRange{RequiredBytes: c.least, LimitBytes: c.most}, VolumeCapabilities: []*csi.VolumeCapability{use},
		})
		if o.Size != c.size || codeOf(err) != c.code {
			t.Errorf("%+v: got %d (%v)", c, o.Size, err)
		}
	}
}
