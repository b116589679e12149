package store

import (
	"errors"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

// Checksums are stored and compared between copies, so their values must never change.
func TestChecksumValues(t *testing.T) {
	zeroes := make([]byte, BlockSize)
	for number, want := range map[uint64]Checksum{0: 0x98f94189, 5: 0x98f9418c, 1<<32 + 2: 0x98f9418a, zeroesCRC: 1, zeroesCRC ^ 0xffffffff: 1} {
		if got := ChecksumOf(number, zeroes); got != want || placeCRC(number, zeroesCRC) != want {
			t.Errorf("zeroes in block %#x have the checksum %#x, not %#x", number, got, want)
		}
	}
}

func TestStateOf(t *testing.T) {
	for _, c := range []struct {
		stored   Checksum
		unproven bool
		want     BlockState
	}{
		{7, false, BlockGood},
		{7, true, BlockGood},
		{Checksum(7).provisional(), false, BlockUnproven},
		{Checksum(8).provisional(), false, BlockBad},
		{8, false, BlockBad},
		{8, true, BlockUnproven},
		{noChecksum, false, BlockBad},
		{noChecksum, true, BlockUnproven},
		{badChecksum, false, BlockBad},
		{badChecksum, true, BlockBad},
	} {
		if got := stateOf(c.stored, 7, c.unproven); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

func openChecksumFile(t *testing.T, fsys vfs.FS, name string) *checksumFile {
	t.Helper()
	file, err := vfs.OpenLarge(creating{fsys}, name, vfs.Layout{})
	if err != nil {
		t.Fatal(err)
	}
	f := newChecksumFile(file)
	t.Cleanup(func() { _ = f.close() })
	return f
}

// The pages in use share slots of the cache, so they keep displacing each other.
func TestChecksumFileMatchesModel(t *testing.T) {
	rng, name := rand.New(rand.NewPCG(1, 9)), filepath.Join(sitetest.MemoryFolder(t), "1.sum")
	f, want := openChecksumFile(t, vfs.OS(), name), map[uint64]Checksum{}
	for range 3000 {
		number := rng.Uint64N(3)*cachedPages*checksumsPerPage + rng.Uint64N(3*checksumsPerPage)
		sums := make([]Checksum, 1+rng.IntN(1<<rng.IntN(12)))
		var err error
		switch roll := rng.IntN(40); {
		case roll == 0:
			err = errors.Join(f.sync(), f.close())
			f = openChecksumFile(t, vfs.OS(), name)
		case roll < 20:
			for i := range sums {
				sums[i] = Checksum(rng.Uint32())
				want[number+uint64(i)] = sums[i]
			}
			err = f.set(number, sums, rng.IntN(8) == 0)
		default:
			err = f.get(number, sums, rng.IntN(8) == 0)
			for i, got := range sums {
				if got != want[number+uint64(i)] {
					t.Fatalf("block %d has the checksum %#x, not %#x: %v", number+uint64(i), got, want[number+uint64(i)], err)
				}
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestScatteredChecksumsAreWrittenByPage(t *testing.T) {
	fsys := vfstest.NewFaulty(vfs.OS(), func(vfstest.Op) error { return nil })
	f := openChecksumFile(t, fsys, filepath.Join(sitetest.MemoryFolder(t), "1.sum"))
	for number := uint64(0); number < 4*checksumsPerPage; number += 3 {
		if err := f.set(number, []Checksum{1}, writeLater); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.sync(); err != nil || fsys.Count(vfstest.OpWrite) != 8 { // each page first makes the file grow
		t.Errorf("4 pages took %d writes: %v", fsys.Count(vfstest.OpWrite), err)
	}
}

// It is not parallel, because it takes all of the process's memory for checksums.
func TestPendingChecksumsAreBounded(t *testing.T) {
	before := memory.pending.Load()
	f := openChecksumFile(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "1.sum"))
	const pages = pendingBytesMax/(pendingPageBytes+pendingChecksumBytes) + 100
	for i := range uint64(pages) {
		if err := f.set((pages-1-i)*checksumsPerPage, []Checksum{1}, writeLater); err != nil {
			t.Fatal(err)
		}
	}
	got := make([]Checksum, 1)
	if err := f.get(0, got, fromFile); err != nil || got[0] != 1 || memory.pending.Load() > pendingBytesMax {
		t.Errorf("%d bytes are pending, and the last checksum is %#x: %v", memory.pending.Load(), got[0], err)
	}
	if err := f.close(); err != nil || memory.pending.Load() != before {
		t.Errorf("%d bytes are left: %v", memory.pending.Load()-before, err)
	}
}

func TestUnreadablePageOfChecksums(t *testing.T) {
	var failReads, failWrites int
	fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		for kind, left := range map[vfstest.OpKind]*int{vfstest.OpRead: &failReads, vfstest.OpWrite: &failWrites} {
			if op.Kind == kind && *left > 0 {
				*left--
				return syscall.EIO
			}
		}
		return nil
	})
	f := openChecksumFile(t, fsys, filepath.Join(sitetest.MemoryFolder(t), "1.sum"))
	check := func(what string, err error, want ...Checksum) {
		t.Helper()
		got := make([]Checksum, len(want))
		if err := errors.Join(err, f.get(0, got, fromFile)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v, not %v: %v", what, got, want, err)
		}
	}
	check("at first", f.set(0, []Checksum{1, 2, 3}, writeNow), 1, 2, 3)
	check("as it grows", f.set(0, []Checksum{1}, writeLater), 1, 2, 3)
	failReads = 1
	check("after a failed read", errors.Join(f.set(0, []Checksum{4}, writeLater), f.set(2, []Checksum{5}, writeNow)), 4, 2, 5)
	failReads, failWrites = 1, 1
	check("in a bad sector", f.set(1, []Checksum{6}, writeNow), 0, 6, 0)
	failWrites = 1
	if err := f.set(2, []Checksum{0}, writeNow); err == nil || len(f.pending) > 0 {
		t.Errorf("a failed write has returned %v, and left %v", err, f.pending)
	}
}
