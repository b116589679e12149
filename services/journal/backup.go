package journal

import "tidemark/internal/feature/backup"

// backupPrimary returns the operations with which backups take snapshots, and restores make images.
func (od *openDirectory) backupPrimary() *backup.Primary {
	return &backup.Primary{
		Snapshots: od.snapshots, Filler: od.filler, Settled: od.operations.AwaitSettled, Released: od.schedules.Wake,
		CreateSnapshot: od.createSnapshot,
	}
}
