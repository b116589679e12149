package store

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// smallFiles is a disk that rejects writes beyond some offset of a file.
type smallFiles struct {
	vfs.FS
	largest int64 // bytes
}

type smallFile struct {
	vfs.File
	largest int64
}

func (s smallFiles) Open(name string) (vfs.File, error) {
	f, err := s.FS.Open(name)
	return s.limit(name, f, err)
}

func (s smallFiles) Create(name string) (vfs.File, error) {
	f, err := s.FS.Create(name)
	return s.limit(name, f, err)
}

func (s smallFiles) limit(name string, f vfs.File, err error) (vfs.File, error) {
	if err != nil || filepath.Ext(name) != layerSuffix {
		return f, err
	}
	return smallFile{f, s.largest}, nil
}

func (f smallFile) WriteAt(p []byte, off int64) (int, error) {
	if room := max(0, f.largest-off); room < int64(len(p)) {
		n, _ := f.File.WriteAt(p[:room], off)
		return n, syscall.EFBIG
	}
	return f.File.WriteAt(p, off)
}

func (f smallFile) WriteVector(pieces [][]byte, off int64) error {
	_, err := f.WriteAt(bytes.Join(pieces, nil), off)
	return err
}

func (f smallFile) ZeroRange(off, length int64) error {
	if off+length > f.largest {
		return syscall.EFBIG
	}
	return f.File.ZeroRange(off, length)
}

// TestImagesAreQuarantined replays histories of all that can happen to images on a disk
// that cannot hold all of them, with crashes: the images that it can hold are exactly what they
// should be, and the others what they were before the first entry that could not be applied.
func TestImagesAreQuarantined(t *testing.T) {
	var seen atomic.Int64
	t.Cleanup(func() {
		if seen.Load() == 0 {
			t.Error("no image was quarantined")
		}
	})
	for seed := range tier.Rounds(uint64(60)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 77))
			j := newJournal(rng.IntN)
			j.claim(1)
			for range 150 {
				j.batch(j.event())
			}
			dir := filepath.Join(sitetest.MemoryFolder(t), "r")
			fsys := smallFiles{vfs.OS(), 32 << 10} // a whole number of objects
			r := create1(t, fsys, dir)
			for end := 0; end < len(j.messages); {
				end = min(len(j.messages), end+1+rng.IntN(40))
				if err := replaySteps(r, j.messages[:end], 1+rng.IntN(8)); err != nil {
					t.Fatal(err)
				}
				compactSome(t, r, rng)
				if rng.IntN(3) == 0 {
					mustCheckpoint(t, r)
				}
				j.checkQuarantine(t, r, j.states[end-1])
				if rng.IntN(3) == 0 { // killed
					if err := r.Close(); err != nil {
						t.Fatal(err)
					}
					r = reopen(t, fsys, dir)
					if err := replaySteps(r, j.messages[:end], 1+rng.IntN(8)); err != nil {
						t.Fatal(err)
					}
					r.FinishRecovery()
					j.checkQuarantine(t, r, j.states[end-1])
				}
				seen.Add(int64(len(r.QuarantinedImages())))
			}
		})
	}
}

// checkQuarantine requires each image to be up to date, or as it was before it was quarantined.
func (j *journal) checkQuarantine(t *testing.T, r *Store, now *model) {
	t.Helper()
	if len(r.Images()) != len(now.images) {
		t.Fatalf("%d images, not %d", len(r.Images()), len(now.images))
	}
	for id, want := range now.images {
		img, ok := r.Image(id)
		if !ok || !slices.Equal(img.names, want.names) || img.Version() != want.version {
			t.Fatalf("image %d at %v: %v", id, r.Applied().Position, ok)
		}
		a := img.Quarantine()
		if a != nil {
			want = j.before(a.From).images[id]
		}
		if a == nil || !a.Absent {
			checkShown(t, fmt.Sprintf("image %d at %v, aside %+v", id, r.Applied().Position, a), img, img.Size(), want.size, want.data)
		} else if img.CheckContent() == nil {
			t.Fatalf("absent image %d is shown", id)
		}
		for _, s := range now.images[id].snapshots {
			got := r.catalogue.snapshots[s.id]
			if got.CheckContent() == nil {
				checkShown(t, fmt.Sprintf("snapshot %d of image %d", s.id, id), got, got.Size(), s.size, s.data)
			} else if a == nil || s.at < a.From && !a.Absent {
				t.Fatalf("snapshot %d of image %d is not shown: %v", s.id, id, got.CheckContent())
			}
		}
	}
}

// before returns the model as of the message before the one with an entry.
func (j *journal) before(entry events.Position) *model {
	for i, m := range j.messages {
		if m.Ends().Position >= entry {
			return j.states[i-1]
		}
	}
	return j.now
}

type readable interface {
	ReadAt(p []byte, off int64) (int, error)
}

func checkShown(t *testing.T, what string, from readable, size, want uint64, data []byte) {
	t.Helper()
	got := make([]byte, size)
	if _, err := from.ReadAt(got, 0); err != nil || size != want || !bytes.Equal(got, data[:size]) {
		t.Fatalf("%s: %d bytes, not %d, or others: %v", what, size, want, err)
	}
}

// TestAFileThatFailsForGood makes one image's file fail from some point on, in each possible way. After some openings
// that image is quarantined, and the others continue. A transient error quarantines nothing.
func TestAFileThatFailsForGood(t *testing.T) {
	for name, c := range map[string]struct {
		kinds       []vfstest.OpKind
		err         error
		lasts       int // how many operations fail
		quarantined bool
	}{
		"writes":           {[]vfstest.OpKind{vfstest.OpWrite}, syscall.EIO, 1 << 30, true},
		"syncs":            {[]vfstest.OpKind{vfstest.OpSync}, syscall.EIO, 1 << 30, true},
		"writeback":        {[]vfstest.OpKind{vfstest.OpWriteback}, syscall.EIO, 1 << 30, true},
		"everything":       {[]vfstest.OpKind{vfstest.OpWrite, vfstest.OpSync, vfstest.OpWriteback, vfstest.OpPunchHole, vfstest.OpZeroRange}, syscall.EIO, 1 << 30, true},
		"one write":        {[]vfstest.OpKind{vfstest.OpWrite}, syscall.EIO, 1, false},
		"a disk away":      {[]vfstest.OpKind{vfstest.OpWrite}, syscall.EIO, 2 * failuresTolerated, false},
		"one sync":         {[]vfstest.OpKind{vfstest.OpSync}, syscall.EIO, 1, false},
		"some syncs":       {[]vfstest.OpKind{vfstest.OpSync}, syscall.EIO, failuresTolerated, false},
		"no space a while": {[]vfstest.OpKind{vfstest.OpWrite, vfstest.OpSync}, syscall.ENOSPC, 5, false},
		"no memory":        {[]vfstest.OpKind{vfstest.OpWrite}, syscall.ENOMEM, 5, false},
		"too many files":   {[]vfstest.OpKind{vfstest.OpWrite}, syscall.EMFILE, 5, false},
		"interruptions":    {[]vfstest.OpKind{vfstest.OpSync}, syscall.EINTR, 5, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(5, 78))
			j := newJournal(rng.IntN)
			j.claim(1)
			for id := range events.ImageID(3) {
				j.batch(events.ImageCreated{Image: id + 1, Name: fmt.Sprintf("disk%d", id+1), Size: 64 << 10, ObjectSize: 8 << 10})
			}
			for range 120 {
				j.batch(j.io())
			}
			dir := filepath.Join(sitetest.MemoryFolder(t), "r")
			broken, left := false, c.lasts
			fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
				if !broken || left == 0 || op.Name != layerPath(dir, 1) || !slices.Contains(c.kinds, op.Kind) {
					return nil
				}
				left--
				return c.err
			})
			r := create1(t, fsys, dir)
			openings := 0
			for end := 0; end < len(j.messages); {
				end = min(len(j.messages), end+10)
				broken = end > 50
				for {
					err := replaySteps(r, j.messages[:end], 3)
					if err == nil {
						_, err = r.Checkpoint(t.Context())
					}
					if err == nil {
						break
					}
					if openings++; openings > 10 {
						t.Fatalf("opened %d times: %v", openings, err)
					}
					if err := r.Close(); err != nil {
						t.Fatal(err)
					}
					r = reopen(t, fsys, dir)
				}
			}
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			r = reopen(t, fsys, dir)
			for id, want := range j.now.images {
				img, _ := r.Image(id)
				if a := img.Quarantine(); (a != nil) != (c.quarantined && id == 1) {
					t.Errorf("image %d: %+v", id, a)
				} else if a == nil {
					checkShown(t, img.Name(), img, img.Size(), want.size, want.data)
				}
			}
		})
	}
}
