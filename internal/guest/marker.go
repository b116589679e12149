package guest

import (
	"context"
	"errors"
	"slices"
	"strings"

	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// markerPrefix and a UUID name an empty file in [permitFolder]. While it exists, the hook's script refuses that domain
// without its label. Unlike a permit it stays when the guest moves away, because the old disk files stay too.
const markerPrefix = "protected-"

func markerFile(uuid string) string { return permitFolder + "/" + markerPrefix + uuid }

// lasting reports whether the domain is a real guest of a site: not that of a drill, and not on a backup.
func (d domain) lasting() bool { return d.protected() && !d.label().Drill && d.label().Backup == "" }

// setMarker creates a protected domain's marker, the file that makes the hook refuse the domain if it loses Tidemark's
// label. names lists the files in [permitFolder], and nothing is done if the marker is among them. The guest of a drill
// or on a backup gets no marker.
func setMarker(ctx context.Context, at files, names []string, d defined) error {
	if !d.lasting() || slices.Contains(names, markerPrefix+d.UUID) {
		return nil
	}
	for _, trait := range d.unmarked {
		if err := at.Touch(ctx, oldMarker(d.UUID, d.Name, trait)); err != nil {
			return err
		}
	}
	if err := at.Touch(ctx, markerFile(d.UUID)); err != nil {
		return err
	}
	// `guest release` removes the label and then the marker, and may have done both since d was read. So check again,
	// and remove the new markers if the domain is no longer protected.
	now, err := describe(ctx, d.handle, hypervisor.Inactive)
	if now.protected() {
		return err
	}
	if err != nil && !errors.Is(err, hypervisor.ErrNotFound) {
		return err
	}
	return dropMarkers(ctx, at, d.UUID)
}

// dropMarkers removes the files by which the hook recognizes an unlabelled definition of a protected guest: the marker
// of the guest's UUID, and the markers of the disks that it had before its protection.
func dropMarkers(ctx context.Context, at files, uuid string) error {
	names, err := at.List(ctx, permitFolder)
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	for _, name := range names {
		if name != markerPrefix+uuid && !strings.HasPrefix(name, oldPrefix+uuid) {
			continue
		}
		if err := vfs.IgnoreMissing(at.Remove(ctx, permitFolder+"/"+name)); err != nil {
			return err
		}
	}
	return nil
}

// forget removes the files that the host keeps about a guest whose protection has ended: the markers by which the hook
// recognizes it, the notes of its tethers and I/O errors, and its permits.
func (h Host) forget(ctx context.Context, uuid string) error {
	if err := dropMarkers(ctx, h.Conn.Files(), uuid); err != nil {
		return err
	}
	for _, file := range []string{tethersFile(uuid), errorsFile(uuid)} {
		_ = h.Conn.Files().Remove(ctx, file) // if it exists and stays, the next boot removes it
	}
	_ = dropBaselines(ctx, h.Conn.Files(), uuid) // likewise
	return h.dropPermits(ctx, uuid)
}

// latestPermits returns, by UUID, the latest permit among the names in [permitFolder].
func latestPermits(names []string) map[string]record.Permit {
	latest := map[string]record.Permit{}
	for _, name := range names {
		parts := strings.Split(name, ".") // a permit is UUID.EPOCH.TOKEN
		if len(parts) != 3 || strings.HasPrefix(name, oldPrefix) {
			continue
		}
		uuid, token := parts[0], parts[2]
		if epoch := epochOf(name); epoch > latest[uuid].Epoch {
			latest[uuid] = record.Permit{Epoch: epoch, Token: token}
		}
	}
	return latest
}
