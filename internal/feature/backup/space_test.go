package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/job"
)

// noiseContent is an image without holes and without equal chunks.
type noiseContent struct{ repo.Content }

func (noiseContent) NextData(offset uint64) (uint64, error)   { return offset, nil }
func (noiseContent) Checksums(context.Context, string) string { return "" }

func (noiseContent) ReadAt(_ context.Context, p []byte, _ uint64) error {
	_, err := rand.Read(p)
	return err
}

func TestBackupToADataDiskLeavesGuestsTheirSpace(t *testing.T) {
	const chunk, chunks, fitting = 4096, 12, 4
	for name, shared := range map[string]bool{"data disk": true, "other disk": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				root, data, most := t.TempDir(), "/proc", 0
				if shared {
					data = t.TempDir()
				}
				stored := func() int {
					found, _ := filepath.Glob(root + "/chunks/*/*")
					most = max(most, len(found))
					return len(found)
				}
				disks := diskspace.WatchBy(func(string) (free, total uint64, err error) {
					return uint64(72<<20 + (fitting-stored())*chunk), 960 << 20, nil // one and a half reserves are 72 MiB
				}, data)
				storage, _ := bucket.Open(bucket.Config{URL: "file://" + root})
				if _, err := repo.Init(t.Context(), storage, "password", repo.Settings{ChunkBytes: chunk, WorkFactor: 1}); err != nil {
					t.Fatal(err)
				}
				access := &Access{Storage: storage, Password: "password"}
				head := repo.Backup{ID: repo.NewID("vms/db", time.Now()), Directory: "vms/db", Images: []repo.Image{{Names: []string{"a"}, Size: chunks * chunk}}}
				ctx, repository := t.Context(), NewRepository("vault", func() (*Access, error) { return access, nil })
				meter, release := repository.withinSpace(ctx, disks, job.NewMeter(job.Rule{}, job.Fixed(0)))
				opened, err := repository.open(ctx)
				if err == nil {
					head, err = opened.Create(ctx, head, []repo.Content{noiseContent{}}, meter)
				}
				if fault.CodeOf(err) == fault.NoSpace {
					err = cmp.Or(repository.giveBack(ctx, opened, head), err)
				}
				release()

				disks.Freed()
				switch {
				case !shared && (err != nil || stored() != chunks):
					t.Errorf("%d chunks are stored: %v", stored(), err)
				case shared && (fault.CodeOf(err) != fault.NoSpace || most != fitting || disks.SpareBackground() != fitting*chunk):
					t.Errorf("it stored %d chunks, and left %d, and %d bytes to spare: %v", most, stored(), disks.SpareBackground(), err)
				}
			})
		})
	}
}
