package journal

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestRemovedBackupProtectsNothing(t *testing.T) {
	r := newBackupRig(t, 0)
	r.roundsAt("2026-05-01 11:00")
	r.awaitBackups("h-20260501T110000Z")
	r.roundsAt("2026-05-01 12:00")
	all := r.awaitBackups("h-20260501T110000Z h-20260501T120000Z")
	for _, b := range slices.Backward(all) {
		_, err := r.vault.Remove(t.Context(), api.BackupRemoveRequest{IDs: []string{b.ID}})
		wantNil(t, err)
		if last := r.d.localStatus().Schedules[0].LastBackup; last.ID == b.ID {
			t.Errorf("%+v", last)
		}
	}
}

func TestScheduleVerifiesItsBackups(t *testing.T) {
	r := newBackupRig(t, 0)
	r.roundsAt("2026-05-01 11:00")
	r.awaitBackups("h-20260501T110000Z")
	for shard := range 256 {
		wantNil(t, r.storage.List(t.Context(), fmt.Sprintf("chunks/%02x/", shard), func(name string) { wantNil(t, r.storage.Delete(t.Context(), name)) }))
	}
	verifying := backingUp(0)
	verifying.Settings.Backup.VerifySeconds = 3600
	r.do(api.ScheduleCreate, verifying)
	last := r.awaitLast("it has verified", func(b api.LastBackup) bool { return b.Verified != 0 })
	if !last.Overdue || last.ID != "" || len(r.vault.Damage()) != 1 {
		t.Errorf("%+v", last)
	}
	r.stop()
	r.open()
	r.roundsAt("2026-05-01 12:00")
	r.awaitLast("the next backup heals, and no verification is due", func(b api.LastBackup) bool {
		return !b.Overdue && b.ID != "" && b.Verified == last.Verified && len(r.vault.Damage()) == 0
	})
}

func TestDryRunNamesTheLastBackupOfARemovedImage(t *testing.T) {
	r := newBackupRig(t, 1)
	create(t, r.d, "b", piece)
	r.roundsAt("2026-05-01 11:00")
	only := r.awaitBackups("h-20260501T110000Z")[0]
	r.do(api.SnapRemove, snapRequest("b", only.Snapshot))
	r.do(api.ImageRemove, api.ImageRequest{Image: "b"})
	r.do(api.ImageRename, api.ImageNameRequest{Image: "a", NewName: "b"})
	got := must(t, r.at, r.d, api.ScheduleRun, api.ScheduleRequest{Name: "h", DryRun: true})
	if !slices.Equal(got.LastBackupOf[only.ID], []string{"vms/prod/b"}) {
		t.Errorf("%+v", got)
	}
}

func TestSnapshotIsOverdueByItsAge(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.ScheduleCreate, hourly(2))
	r.roundsAt("2026-05-01 11:00", "2026-05-01 15:00")
	r.overdue("")
	r.do(api.SnapRemove, snapRequest("a", "h-20260501T150000Z"))
	r.overdue("no snapshot of its last two times")
}

type versionedStorage struct{ repo.Storage }

var _ repo.Bucket = versionedStorage{}

func (versionedStorage) KeepsVersions(context.Context) bool { return true }

func (s versionedStorage) ListArchived(ctx context.Context, prefix string, each func(string, uint64, bool)) error {
	const anySize = 1 << 10 // a wrong size only makes a backup read the object back
	return s.List(ctx, prefix, func(name string) { each(name, anySize, false) })
}

func TestExpiryInAVersionedBucketNamesTheLifecycleRule(t *testing.T) {
	r := newBackupRig(t, 1)
	r.stop()
	access := &backup.Access{Storage: versionedStorage{r.storage}, Password: "password"}
	r.repositories = backup.NewRepositories(backup.NewRepository("vault", func() (*backup.Access, error) { return access, nil }))
	r.open()
	r.roundsAt("2026-05-01 11:00")
	r.awaitBackups("h-20260501T110000Z")
	r.roundsAt("2026-05-01 12:00")
	sitetest.Eventually(t, "the event names the rule", func() bool {
		return slices.ContainsFunc(notes(t, r.at), func(n events.LifecycleNoted) bool {
			return n.What == events.BackupExpired && strings.Contains(n.Detail, "lifecycle rule")
		})
	})
}
