package journal

import (
	"context"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// smallStorage has room for eight objects, however small.
type smallStorage struct {
	repo.Storage
	mu   sync.Mutex
	held map[string]bool
}

func (s *smallStorage) Put(ctx context.Context, name string, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) == 8 {
		return fault.New(fault.NoSpace, "full")
	}
	s.held[name] = true
	return s.Storage.Put(context.WithoutCancel(ctx), name, data)
}

func (s *smallStorage) Delete(ctx context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.held, name)
	return s.Storage.Delete(ctx, name)
}

func TestOversizedBackupGivesItsSpaceBack(t *testing.T) {
	folder, err := bucket.Open(bucket.Config{URL: "file://" + sitetest.Folder(t)})
	wantNil(t, err)
	_, err = repo.Init(t.Context(), folder, "password", repo.Settings{ChunkBytes: 4096, WorkFactor: 1})
	wantNil(t, err)
	small := &smallStorage{Storage: folder, held: map[string]bool{}}
	r := backupRig{storage: &unsteadyStorage{Storage: small}}
	r.scheduleRig = newScheduleRig(t, func(s *scheduleRig) { s.repositories = backup.NewRepositories(r.repository("vault")) })
	fails := func(want fault.Code) {
		t.Helper()
		r.do(api.BackupCreate, api.BackupRequest{Repo: "vault"})
		sitetest.Eventually(t, "the backup ends", func() bool { return len(r.d.backups.Jobs.Open()) == 0 })
		if jobs, _ := r.d.backups.Jobs.All(); jobs[len(jobs)-1].Code != want {
			t.Fatalf("%+v", jobs)
		}
	}
	r.change(0)
	r.storage.refused.Store([]string{"lists"}) // this try stays
	fails(fault.Internal)
	for chunk := range byte(9) {
		r.change(chunk)
	}
	fails(fault.NoSpace)
	for name := range small.held {
		if !strings.HasPrefix(name, "discarded/") {
			t.Errorf("%s is left", name)
		}
	}
}
