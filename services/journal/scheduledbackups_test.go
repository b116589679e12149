package journal

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// unsteadyStorage is a folder whose reads a test can make fail, and whose writes it can hold up.
type unsteadyStorage struct {
	repo.Storage
	gone, stalled atomic.Bool
	slow          atomic.Bool  // reads of chunks are held up
	refused       atomic.Value // the folders in which writes fail, as a []string
	changed       wait.Signal
}

// await returns when a switch is off.
func (s *unsteadyStorage) await(ctx context.Context, on *atomic.Bool) {
	for changed := s.changed.Watch(); on.Load() && ctx.Err() == nil; changed = s.changed.Watch() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *unsteadyStorage) Get(ctx context.Context, name string, limit int) ([]byte, error) {
	if s.gone.Load() {
		return nil, errors.New("the bucket is gone")
	}
	if strings.HasPrefix(name, "chunks/") {
		s.await(ctx, &s.slow)
	}
	return s.Storage.Get(ctx, name, limit)
}

func (s *unsteadyStorage) Put(ctx context.Context, name string, data []byte) error {
	s.await(ctx, &s.stalled)
	folder, _, _ := strings.Cut(name, "/")
	if refused, _ := s.refused.Load().([]string); slices.Contains(refused, folder) {
		return errors.New("the object is refused")
	}
	return s.Storage.Put(ctx, name, data)
}

// backupRig is a scheduleRig with the repository vault, and the schedule h that backs up to it.
type backupRig struct {
	*scheduleRig
	storage *unsteadyStorage
	vault   *backup.Repository
}

func newBackupRig(t *testing.T, keepBackups uint32) backupRig {
	folder, err := bucket.Open(bucket.Config{URL: "file://" + sitetest.Folder(t)})
	wantNil(t, err)
	_, err = repo.Init(t.Context(), folder, "password", repo.Settings{ChunkBytes: 4096, WorkFactor: 1})
	wantNil(t, err)
	r := backupRig{storage: &unsteadyStorage{Storage: folder}}
	r.vault = r.repository("vault")
	r.scheduleRig = newScheduleRig(t, func(s *scheduleRig) { s.repositories = backup.NewRepositories(r.vault) })
	r.change(0)
	r.do(api.ScheduleCreate, backingUp(keepBackups))
	return r
}

// repository returns the rig's storage under a name.
func (r backupRig) repository(name string) *backup.Repository {
	return backup.NewRepository(name, sync.OnceValues(func() (*backup.Access, error) {
		return &backup.Access{Storage: r.storage, Password: "password"}, nil
	}))
}

func backingUp(keepLast uint32) api.ScheduleCreateRequest {
	r := hourly(1)
	r.Settings.Backup, r.Replace = events.BackupSettings{Repo: "vault", Last: keepLast}, true
	return r
}

// change gives one of the image's chunks a content of its own.
func (r backupRig) change(chunk byte) {
	r.t.Helper()
	r.do(api.ImageFill, api.ImageFillRequest{Image: "a", Offset: 4096 * uint64(chunk), Length: 4096, Pattern: []byte{chunk + 1}})
}

// awaitBackups waits until the repository has complete backups of exactly these snapshots, which are given sorted.
// It returns the backups in any state, as the last job has left them.
func (r backupRig) awaitBackups(want string) []api.Backup {
	r.t.Helper()
	sitetest.Eventually(r.t, "there are backups of "+want, func() bool {
		var names []string
		all, _ := r.vault.List(r.t.Context(), api.BackupListRequest{})
		for _, b := range all {
			if b.State == "complete" {
				names = append(names, b.Snapshot)
			}
		}
		slices.Sort(names)
		return strings.Join(names, " ") == want && len(r.d.backups.Jobs.Open()) == 0
	})
	// A job discards earlier tries after its commit, so the list above may be older than its end.
	all, err := r.vault.List(r.t.Context(), api.BackupListRequest{})
	wantNil(r.t, err)
	return all
}

func (r backupRig) awaitSnapshots(want string) {
	r.t.Helper()
	sitetest.Eventually(r.t, "the snapshots are "+want, func() bool { return r.snapshots("a") == want })
}

func (r backupRig) awaitLast(what string, ok func(api.LastBackup) bool) (last api.LastBackup) {
	r.t.Helper()
	sitetest.Eventually(r.t, what, func() bool {
		last = *r.d.localStatus().Schedules[0].LastBackup
		return ok(last)
	})
	return last
}

func TestScheduleRemovesOnlyItsOwnBackupsWhateverTheClock(t *testing.T) {
	r := newBackupRig(t, 2)
	r.do(api.SnapCreate, snapRequest("", "mine"))
	r.do(api.BackupCreate, api.BackupRequest{Repo: "vault", Snapshot: "mine", Label: "h"})
	r.awaitBackups("mine")
	r.roundsAt("2026-05-01 11:00")
	first := r.awaitBackups("h-20260501T110000Z mine")[1]
	r.roundsAt("2126-01-01 00:10")
	r.awaitBackups("h-20260501T110000Z h-21260101T000000Z mine")

	lower := backingUp(1)
	lower.DryRun = true
	for request, body := range map[api.Declaration]any{api.ScheduleCreate: lower, api.ScheduleRun: lower.ScheduleRequest} {
		if got := must(t, r.at, r.d, api.Retyped[any, api.ScheduleResult](request), body); !slices.Equal(got.RemovedBackups, []string{first.ID}) {
			t.Errorf("the dry run of %s: %+v", request, got)
		}
	}
	r.roundsAt("1970-01-01 00:01")
	r.awaitBackups("h-19700101T000000Z h-21260101T000000Z mine")
	r.do(api.ScheduleCreate, backingUp(1))
	r.awaitBackups("h-19700101T000000Z mine")

	other := backingUp(1)
	other.Settings.Backup.Repo = "other"
	r.refused(fault.NotFound, "has no repository", api.ScheduleCreate, other)
}

func TestScheduleSparesTheBaseThroughAnOutageAndARestart(t *testing.T) {
	r := newBackupRig(t, 1)
	r.roundsAt("2026-05-01 11:00")
	first := r.awaitBackups("h-20260501T110000Z")[0]
	r.storage.gone.Store(true)
	r.change(1)
	r.roundsAt("2026-05-01 12:00")
	r.awaitLast("it is overdue", func(b api.LastBackup) bool { return b.Overdue })
	r.stop()
	r.open()
	r.roundsAt("2026-05-01 13:00")
	if last := r.awaitLast("it is overdue again", func(b api.LastBackup) bool { return b.Overdue }); last.ID != first.ID || !strings.Contains(last.Error.String(), "is gone") {
		t.Errorf("%+v", last)
	}
	r.awaitSnapshots("h-20260501T110000Z h-20260501T120000Z h-20260501T130000Z") // another owner might have backed up either

	r.storage.gone.Store(false)
	r.roundsAt("2026-05-01 14:00")
	r.awaitBackups("h-20260501T140000Z")
	r.awaitSnapshots("h-20260501T140000Z")
	r.awaitLast("it is good", func(b api.LastBackup) bool { return b.Error == "" && b.ID != first.ID })
	jobs, _ := r.d.backups.Jobs.All()
	var read uint64
	for _, j := range jobs {
		read += j.Backup.ReadBytes
	}
	if read != 2*4096 {
		t.Errorf("the backups have read %d bytes, and not each chunk once", read)
	}
}

func TestStalledBackupDelaysNoSnapshot(t *testing.T) {
	r := newBackupRig(t, 0)
	r.storage.stalled.Store(true)
	r.roundsAt("2026-05-01 11:00")
	sitetest.Eventually(t, "the backup reads its snapshot", func() bool {
		open := r.d.backups.Jobs.Open()
		return len(open) == 1 && open[0].Backup.Position != 0
	})
	r.roundsAt("2026-05-01 12:00", "2026-05-01 13:00")
	r.has("a", "h-20260501T110000Z h-20260501T130000Z")
	r.storage.stalled.Store(false)
	r.storage.changed.Notify()
	r.awaitBackups("h-20260501T110000Z h-20260501T130000Z")
}

// A prune spares the chunks of an unfinished backup, so that one must stay. Tries without progress must not pile up.
func TestFailingScheduleKeepsOnlyTriesThatStoredChunks(t *testing.T) {
	r := newBackupRig(t, 0)
	r.storage.refused.Store([]string{"lists"})
	for _, hour := range []string{"11", "12", "13"} {
		r.roundsAt("2026-05-01 " + hour + ":00")
		sitetest.Eventually(t, "the try of "+hour+":00 has ended", func() bool {
			jobs, _ := r.d.backups.Jobs.All()
			return len(r.d.backups.Jobs.Open()) == 0 && slices.ContainsFunc(jobs, func(j api.Job) bool {
				return j.Backup != nil && j.Backup.Snapshot == "h-20260501T"+hour+"0000Z"
			})
		})
		if all, err := r.vault.List(t.Context(), api.BackupListRequest{}); len(all) != 1 || all[0].Snapshot != "h-20260501T110000Z" {
			t.Fatalf("after the try of %s:00: %+v, %v", hour, all, err)
		}
		r.storage.refused.Store([]string{"lists", "chunks"})
	}
	r.storage.refused.Store([]string{})
	r.roundsAt("2026-05-01 14:00")
	if all := r.awaitBackups("h-20260501T140000Z"); len(all) != 1 {
		t.Errorf("after a success: %+v", all)
	}
}

// No backup expires here, so only the discarded try can be the reason for a prune.
func TestScheduleFreesTheChunksOfItsFailedTries(t *testing.T) {
	r := newBackupRig(t, 0)
	r.storage.refused.Store([]string{"lists"})
	r.roundsAt("2026-05-01 11:00")
	r.awaitLast("the try has failed", func(b api.LastBackup) bool { return b.Error != "" })
	r.do(api.ImageFill, api.ImageFillRequest{Image: "a", Length: 4096, Pattern: []byte{0xff}})
	chunks := func() (all []string) {
		for shard := range 256 {
			wantNil(t, r.storage.List(t.Context(), fmt.Sprintf("chunks/%02x/", shard), func(name string) { all = append(all, name) }))
		}
		return all
	}
	ofTry := chunks()
	if len(ofTry) != 1 {
		t.Fatalf("the try has stored %v", ofTry)
	}
	r.storage.refused.Store([]string{"lists", "chunks"})
	r.roundsAt("2026-05-01 12:00")
	sitetest.Eventually(t, "no try reads the first snapshot", func() bool {
		jobs, _ := r.d.backups.Jobs.All()
		return jobs[len(jobs)-1].Backup.Snapshot == "h-20260501T120000Z" && jobs[len(jobs)-1].Ending != ""
	})
	r.storage.refused.Store([]string{})
	r.roundsAt("2026-05-01 13:00")
	r.awaitLast("it is good", func(b api.LastBackup) bool { return b.Error == "" && b.ID != "" })
	if left := chunks(); len(left) != 1 || left[0] == ofTry[0] {
		t.Errorf("the try has stored %v, and the repository has %v", ofTry, left)
	}
}

func TestScheduleSparesABackupDuringItsRestore(t *testing.T) {
	r := newBackupRig(t, 3)
	r.roundsAt("2026-05-01 11:00")
	first := r.awaitBackups("h-20260501T110000Z")[0]
	r.roundsAt("2026-05-01 12:00")
	r.awaitBackups("h-20260501T110000Z h-20260501T120000Z")
	r.roundsAt("2026-05-01 13:00")
	r.awaitBackups("h-20260501T110000Z h-20260501T120000Z h-20260501T130000Z")
	r.do(api.ImageRename, api.ImageNameRequest{Image: "a", NewName: "b"})

	r.storage.slow.Store(true)
	r.do(api.BackupRestore, api.BackupRestoreRequest{Repo: "vault", ID: first.ID, Image: "a"})
	r.do(api.ScheduleCreate, backingUp(1))
	sitetest.Eventually(t, "only the other expired backup is removed", func() bool {
		all, _ := r.vault.List(t.Context(), api.BackupListRequest{})
		return len(all) == 2 && all[0].ID == first.ID
	})
	r.storage.slow.Store(false)
	r.storage.changed.Notify()
	r.awaitBackups("h-20260501T110000Z h-20260501T130000Z")
	if jobs, _ := r.d.backups.Jobs.All(); jobs[len(jobs)-1].Ending != events.JobCompleted {
		t.Errorf("the restore: %+v", jobs[len(jobs)-1])
	}
	r.roundsAt("2026-05-01 14:00")
	r.awaitBackups("h-20260501T140000Z")
}

// After a promotion the directory has the journal's schedule h, and the one that this site gave it as a replica.
func TestTwoSchedulesOfOneName(t *testing.T) {
	r := newBackupRig(t, 0)
	r.roundsAt("2026-05-01 11:00")
	r.awaitBackups("h-20260501T110000Z")
	own := &events.TreeScheduleSet{Pool: "vms", Path: "/prod", Name: "h", OfDirectory: true, At: 1, Settings: backingUp(0).Settings}
	own.Settings.Backup.Repo = "own"
	backsUpTo := func(want string, repositories *backup.Repositories) {
		t.Helper()
		r.stop()
		r.repositories = repositories
		r.open()
		r.publish(own)
		sitetest.Eventually(t, "it backs up to "+want, func() bool {
			_, last := r.d.backups.Describe()
			return len(last) == 1 && last[0].Repo == want && last[0].ID != "" && last[0].Error == ""
		})
	}
	backsUpTo("own", backup.NewRepositories(r.repository("own")))
	backsUpTo("vault", backup.NewRepositories(r.repository("own"), r.vault))
}

func TestImageGoesWithTheSnapshotsOfItsBackups(t *testing.T) {
	r := newBackupRig(t, 0)
	r.storage.stalled.Store(true)
	base := must(t, r.at, r.d, api.BackupCreate, api.BackupRequest{Repo: "vault"}).Backup.Snapshot
	r.refused(fault.Busy, "is reading it", api.ImageRemove, api.ImageRequest{Image: "a"})
	r.storage.stalled.Store(false)
	r.storage.changed.Notify()
	r.awaitBackups(base)

	r.do(api.SnapCreate, snapRequest("a", "mine"))
	r.refused(fault.Busy, "2 snapshots", api.ImageRemove, api.ImageRequest{Image: "a"})
	r.do(api.SnapRemove, snapRequest("a", "mine"))
	r.has("a", base)
	r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
}

func TestSnapshotOfASilentExportIsRemoved(t *testing.T) {
	const running, killed = "export-20260501T110000Z-aaaaaa", "export-20260501T110000Z-bbbbbb"
	r := newScheduleRig(t)
	for _, name := range []string{running, killed, "export-mine"} {
		r.do(api.SnapCreate, snapRequest("a", name))
	}
	r.stop()
	r.open()
	e := r.d.opened.exports
	e.sweep()
	r.has("a", running+" "+killed+" export-mine")

	e.mu.Lock()
	for name := range e.heard {
		e.heard[name] = time.Now().Add(-2 * e.timeout)
	}
	e.mu.Unlock()
	r.do(api.SnapKeep, snapRequest("a", running))
	e.sweep()
	r.has("a", running+" export-mine")
}
