package volume

import (
	"context"
	"path"
	"slices"

	"tidemark/internal/device"
)

// mayHaveDevice reports whether a device may be the volume's. It stands in for the comparison of UUIDs, which a
// `map serve` of release 0.3.0 does not report. A device is not the volume's if its image has another name, or if no
// gateway has the volume open.
func (v found) mayHaveDevice(ctx context.Context, d device.Device) (bool, error) {
	switch {
	case d.NewName != "":
		return slices.Contains(v.image.Names, path.Base(d.NewName)), nil
	case !v.dir.primary: // it may not know of the holder yet
		return true, nil
	}
	holders, err := v.holders(ctx)
	return len(holders) > 0, err
}
