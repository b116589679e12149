package volume

import (
	"context"
	"path"
	"slices"

	"tidemark/internal/device"
)

// mayHaveDevice reports whether the block device d may belong to the volume's image. It replaces the comparison of
// UUIDs for a `map serve` of release 0.3.0, which reports no UUID. The device belongs to another image if its image was
// renamed to a name that the volume does not have, or if no gateway has the volume open.
func (v found) mayHaveDevice(ctx context.Context, d device.Device) (bool, error) {
	switch {
	case d.NewName != "":
		return slices.Contains(v.image.Names, path.Base(d.NewName)), nil
	case !v.dir.primary: // a replica may not know yet that a gateway has the volume open
		return true, nil
	}
	holders, err := v.holders(ctx)
	return len(holders) > 0, err
}
