package driver

import (
	"cmp"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// mountableSize rounds the size of a new volume up to what its file system needs, if the limit allows that.
// It refuses a request whose volume could not be mounted as it asks. A copy is rounded too, because its source was.
func mountableSize(o volume.Options, req *csi.CreateVolumeRequest) (uint64, error) {
	least := volume.SizeMin(o.FileSystem)
	limit := cmp.Or(uint64(req.GetCapacityRange().GetLimitBytes()), least)
	for _, c := range req.GetVolumeCapabilities() {
		if c.GetMount() == nil {
			continue
		}
		if o.Size != 0 && least <= limit {
			o.Size = max(o.Size, least)
		}
		if o.Size != 0 && o.Size < least && o.From == "" {
			return 0, fault.New(fault.Usage, "%w: the file system needs %d MiB, and the limit is %d bytes", volume.ErrSize, least>>20, limit)
		}
		o.MountOptions = c.GetMount().GetMountFlags()
		if err := o.CheckMountable(); err != nil {
			return 0, err
		}
	}
	return o.Size, nil
}
