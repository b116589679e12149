package guest

import (
	"context"
	"errors"
	"slices"
	"strings"

	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
)

// markerPrefix and a UUID name an empty file in [permitFolder]. While it exists, the hook's script refuses that domain
// without its label. Unlike a permit it stays when the guest moves away, because the old disk files stay too.
const markerPrefix = "protected-"

func markerFile(uuid string) string { return permitFolder + "/" + markerPrefix + uuid }

// lasting reports whether the domain is a real guest of a site: not that of a drill, and not on a backup.
func (d domain) lasting() bool { return d.protected() && !d.label().Drill && d.label().Backup == "" }

// setMarker gives a protected domain its marker, unless names, which are those in [permitFolder], have it.
func setMarker(ctx context.Context, at files, names []string, d defined) error {
	if !d.lasting() || slices.Contains(names, markerPrefix+d.UUID) {
		return nil
	}
	if err := at.Touch(ctx, markerFile(d.UUID)); err != nil {
		return err
	}
	// A release removes the label and then the marker, and may have done both since d was read.
	now, err := describe(ctx, d.handle, hypervisor.Inactive)
	if now.protected() || err != nil && !errors.Is(err, hypervisor.ErrNotFound) {
		return err
	}
	return vfs.IgnoreMissing(at.Remove(ctx, markerFile(d.UUID)))
}

// forget removes the marker and the permits of a guest whose protection has ended.
func (h Host) forget(ctx context.Context, uuid string) error {
	if err := vfs.IgnoreMissing(h.Conn.Files().Remove(ctx, markerFile(uuid))); err != nil {
		return err
	}
	return h.dropPermits(ctx, uuid)
}

// latestEpochs returns, by UUID, the epoch of the latest permit among the names in [permitFolder].
func latestEpochs(names []string) map[string]uint32 {
	epochs := map[string]uint32{}
	for _, name := range names {
		if uuid, _, found := strings.Cut(name, "."); found && epochOf(name) > 0 {
			epochs[uuid] = max(epochs[uuid], epochOf(name))
		}
	}
	return epochs
}
