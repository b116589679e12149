package journal

import (
	"context"

	"tidemark/internal/feature/backup"
	"tidemark/internal/nbd"
	"tidemark/services/journal/internal/ops"
)

// backupPrimary returns the operations with which backups take snapshots, and restores make images.
func (od *openDirectory) backupPrimary() *backup.Primary {
	return &backup.Primary{
		Snapshots: od.snapshots, Images: od.images, Settled: od.operations.AwaitSettled, Released: od.schedules.Wake,
		CreateSnapshot: od.createSnapshot,
		Open: func(ctx context.Context, name string) (nbd.Device, error) {
			image, err := ops.FindImage(od.Store, name)
			if err != nil {
				return nil, err
			}
			session, err := od.openToFill(ctx, image, name, false)
			if err != nil {
				return nil, err
			}
			return session, nil
		},
	}
}
