//go:build medium || long

package backup_test

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
)

// backupBench is a site and restic, each with an empty repository in a folder.
type backupBench struct {
	*harness.Site
	test   *testing.T
	folder string // restic's
	random *rand.ChaCha8
}

func newBackupBench(t *testing.T) backupBench {
	b := backupBench{harness.StartSite(t, "east", harness.NewVault(t).Flag()), t, t.TempDir(), rand.NewChaCha8([32]byte{})}
	b.Must(harness.InVault("init")...)
	return b
}

func (b backupBench) restic(args ...string) time.Duration {
	syscall.Sync()
	began := time.Now()
	harness.RunTool(b.test, b.folder, "restic", append(args, "--repo=repo", "--password-file=password", "--cache-dir=cache", "--quiet")...)
	return time.Since(began)
}

// write writes the same new data, which do not compress, to these MiB of an image, and of a file unless that is nil.
func (b backupBench) write(image string, file io.WriterAt, mebibytes []int) {
	conn, p := b.Dial(image), make([]byte, 1<<20)
	for _, at := range mebibytes {
		b.random.Read(p)
		err := conn.WriteAt(b.test.Context(), p, uint64(at)<<20, false)
		if err == nil && file != nil {
			_, err = file.WriteAt(p, int64(at)<<20)
		}
		if err != nil {
			b.test.Fatal(err)
		}
	}
	if err := conn.Close(b.test.Context()); err != nil {
		b.test.Fatal(err)
	}
}

// backUp times a backup of a directory at rest.
func (b backupBench) backUp(directory string) (api.Backup, time.Duration) {
	harness.Settle(b.test, b.Site, directory)
	began := time.Now()
	made := b.BackUpToVault(directory)
	return made, time.Since(began)
}

// spaced returns n numbers from 0 on, a step apart.
func spaced(n, step int) (all []int) {
	for i := range n {
		all = append(all, i*step)
	}
	return all
}

// TestBackupNumbers compares backups of 4 GiB, or of TIDEMARK_BACKUP_MIB, with restic's of the same raw file. It needs
// five times that space, and runs only when TIDEMARK_NUMBERS says how many rounds:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run TestBackupNumbers -timeout 1h -v ./e2e/backup
func TestBackupNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "restic")
	size, err := strconv.Atoi(cmp.Or(os.Getenv("TIDEMARK_BACKUP_MIB"), "4096"))
	if err != nil || size < 4 {
		t.Fatalf("TIDEMARK_BACKUP_MIB: %d, %v", size, err)
	}
	var first, second, read, stored, sparse, memory []float64
	for range rounds {
		t.Run("against restic", func(t *testing.T) {
			b := newBackupBench(t)
			file, err := os.Create(filepath.Join(b.folder, "disk.raw"))
			if err = cmp.Or(err, os.WriteFile(filepath.Join(b.folder, "password"), []byte("password"), 0o600)); err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			b.restic("init")
			b.CreateImage("vms/db/disk", fmt.Sprint(size, "MiB"))
			b.write("vms/db/disk", file, spaced(size, 1))
			_, before := harness.ResidentKiB(t, b.Process)
			_, ours := b.backUp("vms/db")
			theirs := b.restic("backup", "disk.raw")
			b.write("vms/db/disk", file, spaced((size+99)/100, 100))
			next, oursNext := b.backUp("vms/db")
			theirsNext := b.restic("backup", "disk.raw")
			_, most := harness.ResidentKiB(t, b.Process)
			t.Logf("first: tidemark %v, restic %v; second: %v and %v; most memory: %d MiB before the backups, %d after", ours, theirs, oursNext, theirsNext, before>>10, most>>10)
			first, second = append(first, ours.Seconds()/theirs.Seconds()), append(second, oursNext.Seconds()/theirsNext.Seconds())
			read, stored = append(read, 100*float64(next.ReadBytes)/float64(size<<20)), append(stored, 100*float64(next.StoredBytes)/float64(size<<20))
			memory = append(memory, float64(most>>10))
		})
		t.Run("sparse", func(t *testing.T) {
			b, data := newBackupBench(t), size/4
			b.Must(harness.InVault("list")...) // the first use derives the key from the password
			b.CreateImage("vms/dense/disk", fmt.Sprint(data, "MiB"))
			b.write("vms/dense/disk", nil, spaced(data, 1))
			_, dense := b.backUp("vms/dense")
			b.CreateImage("vms/sparse/disk", "8TiB")
			b.write("vms/sparse/disk", nil, spaced(data, 8<<20/data)) // each MiB by itself, which is half a chunk
			_, took := b.backUp("vms/sparse")
			t.Logf("%d MiB: %v in an image of that size, %v in one of 8 TiB", data, dense, took)
			sparse = append(sparse, took.Seconds()/dense.Seconds())
		})
	}
	t.Logf("time of the first backup against restic: %s, wanted at most 1", harness.Ratios(first))
	t.Logf("time of the second: %s, wanted at most 0.1; it reads %s %% and stores %s %%, wanted at most 4", harness.Ratios(second), harness.Ratios(read), harness.Ratios(stored))
	t.Logf("time of the sparse image against the dense one: %s, wanted at most 2", harness.Ratios(sparse))
	t.Logf("most memory of the site, also while it was written: %s MiB, wanted under 512", harness.Ratios(memory))
}
