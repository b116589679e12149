package bucket

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
)

// noise is the content of an image that never changes, and a meter without a limit.
type noise struct{ hasBase bool }

func (noise) NextData(offset uint64) (uint64, error)   { return offset, nil }
func (n noise) Knows(string) bool                      { return n.hasBase }
func (noise) Changed(string, uint64, uint64) bool      { return false }
func (noise) Checksums(context.Context, string) string { return "same" }
func (noise) Expect(uint64)                            {}
func (noise) Admit(context.Context, uint64) error      { return nil }
func (noise) Done(uint64)                              {}

func (noise) ReadAt(_ context.Context, p []byte, _ uint64) error {
	_, err := rand.NewChaCha8([32]byte{}).Read(p)
	return err
}

// usedFolder is a repository with one backup of one chunk.
type usedFolder struct {
	*folder
	t    *testing.T
	repo *repo.Repository
}

func newUsedFolder(t *testing.T) usedFolder {
	f := usedFolder{folder: newFolder(t.TempDir(), time.Minute), t: t}
	_, err := repo.Init(t.Context(), f.folder, "password", repo.Settings{WorkFactor: 1})
	f.must(err)
	f.repo, err = repo.Open(t.Context(), f.folder, "password")
	f.must(err)
	f.backUp(false, false)
	return f
}

func (f usedFolder) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f usedFolder) backUp(full, hasBase bool) repo.Backup {
	b := repo.Backup{ID: repo.NewID("vms/db", time.Now()), Directory: "vms/db", Full: full}
	b.Images = []repo.Image{{Names: []string{"a"}, Size: 100 << 10, Snapshot: "s"}}
	b, err := f.repo.Create(f.t.Context(), b, []repo.Content{noise{hasBase}}, noise{})
	f.must(err)
	return b
}

func (f usedFolder) spoil(pattern string, change func([]byte) []byte) {
	found, err := filepath.Glob(f.path(pattern))
	f.must(err)
	data, err := os.ReadFile(found[0])
	f.must(err)
	f.must(os.WriteFile(found[0], change(data), 0o600))
}

func TestBackupReusesNoSpoiltChunk(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change        func([]byte) []byte
		full, hasBase bool
	}{
		"empty, in an unchanged range": {func([]byte) []byte { return nil }, false, true},
		"cut, in a range that is read": {func(p []byte) []byte { return p[:len(p)-1] }, false, false},
		"altered, in a full backup":    {func(p []byte) []byte { p[1000]++; return p }, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUsedFolder(t)
			f.spoil("chunks/*/*", c.change)
			f.backUp(c.full, c.hasBase)
			if records, _ := os.ReadDir(f.path("damaged")); len(records) != 1 {
				t.Errorf("%d records of damage", len(records))
			}
			if v, err := f.repo.Verify(t.Context(), nil, noise{}); err != nil || len(v.Damaged) > 0 {
				t.Fatal(v.Damaged, err)
			}
			if b := f.backUp(true, false); b.StoredBytes > 0 {
				t.Error("a sound chunk was stored again")
			}
		})
	}
}

func TestSpoiltOrLostKeyHasOneWayOut(t *testing.T) {
	t.Parallel()
	f := newUsedFolder(t)
	f.spoil("keys/*", func(p []byte) []byte { return p[:100] })
	if _, err := repo.Open(t.Context(), f.folder, "password"); fault.CodeOf(err) != fault.Denied || !strings.Contains(err.Error(), "age -p") {
		t.Error(err)
	}
	f.must(os.RemoveAll(f.path(keysFolder)))
	if _, err := repo.Init(t.Context(), f.folder, "password", repo.Settings{}); fault.CodeOf(err) != fault.Exists || !strings.Contains(err.Error(), "age -p") {
		t.Error(err)
	}
	if _, err := os.Stat(f.path(keysFolder)); err == nil {
		t.Error("a refusal has created keys/")
	}
}
