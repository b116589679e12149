package cli

import (
	"testing"

	"tidemark/internal/admin"
	"tidemark/internal/proto/api"
)

func TestRestoreNeedsRoomAboveTheLimitOfBackgroundWork(t *testing.T) {
	planned := []*admin.DirectoryRestore{{Backup: api.ChosenBackup{Backup: api.Backup{Bytes: 10}}}}
	for free, fits := range map[uint64]bool{0: false, 159: false, 160: true} {
		if err := checkRoom(planned, map[string]api.Disk{"a": {FreeBytes: free, ReserveBytes: 100}}); (err == nil) != fits {
			t.Errorf("with %d bytes free: %v", free, err)
		}
	}
}
