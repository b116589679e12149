package driver

import (
	"cmp"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// mountableSize returns the size for a new volume. If the volume is to be mounted, o.Size is raised to the minimum of
// its file system, provided that the request's size limit allows that. A size of 0, which means the default or the
// source's size, stays 0. The size of a clone is raised too, because the size of its source was raised in the same way.
//
// It fails if the volume could not be mounted in the way that the request asks for.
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
