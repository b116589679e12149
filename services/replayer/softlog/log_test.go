package softlog

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/store"
)

const (
	objectSize = 256
	objects    = 8
	imageSize  = objects * objectSize
)

// memory is an image of a copy.
type memory struct {
	content  [imageSize]byte
	versions [objects]events.Position
	shared   bool
	bad      int // a byte that cannot be read; 0: none
}

func (*memory) ID() events.ImageID                                { return 1 }
func (*memory) Name() string                                      { return "disk" }
func (*memory) ReadOnly() bool                                    { return false }
func (*memory) Version() events.Position                          { return 1 }
func (*memory) Size() uint64                                      { return imageSize }
func (*memory) ObjectSize() uint64                                { return objectSize }
func (*memory) Admits(Base) error                                 { return nil }
func (m *memory) Shared() bool                                    { return m.shared }
func (m *memory) ObjectVersion(index uint64) events.Position      { return m.versions[index] }
func (m *memory) Use(_ context.Context, f func(Base) error) error { return f(m) }

func (m *memory) ReadAt(p []byte, off int64) (int, error) {
	if m.bad != 0 && int(off) <= m.bad && m.bad < int(off)+len(p) {
		return 0, syscall.EIO
	}
	return copy(p, m.content[off:]), nil
}

func (*memory) Extents(_, length uint64) ([]store.Extent, error) {
	return []store.Extent{{Length: length, Hole: true, Zero: true}}, nil
}

type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// rig is a soft master with one session, and an owner.
type rig struct {
	t      failer
	fs     vfs.FS
	folder string
	limit  int64
	log    *Log
	device nbd.Device

	copy, owner memory
	position    events.Position // the owner's
	applied     events.Position // the copy's
}

func newRig(t failer, fsys vfs.FS, root string, limit int64) *rig {
	r := &rig{t: t, fs: fsys, folder: filepath.Join(root, "soft", "d"), limit: limit, position: events.At(1, 0)}
	r.open()
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%v", err)
	}
}

// open opens the log as after a kill.
func (r *rig) open() {
	r.t.Helper()
	if r.log != nil {
		r.must(r.log.closeFiles())
	}
	var err error
	r.log, err = Open(r.fs, r.folder, r.limit, slog.New(slog.DiscardHandler))
	r.must(err)
	r.connect(0)
}

// connect begins a session. cleared is the position of an operator's last clear.
func (r *rig) connect(cleared events.Position) {
	var err error
	r.device, err = r.log.Export(context.Background(), nbd.Info{}, &r.copy, &r.copy, r.applied, cleared)
	r.must(err)
}

func (r *rig) write(offset uint64, data string, fua bool) error {
	done := make(chan error, 1)
	r.device.Write(context.Background(), []byte(data), offset, fua, func(err error) { done <- err })
	return <-done
}

func (r *rig) read(offset, length uint64) []byte {
	r.t.Helper()
	p := make([]byte, length)
	r.must(r.device.ReadAt(context.Background(), p, offset))
	return p
}

func (r *rig) demand(offset uint64, want string) {
	r.t.Helper()
	if got := r.read(offset, uint64(len(want))); string(got) != want {
		r.t.Fatalf("at %d it reads %q, want %q", offset, got, want)
	}
}

// decide has the owner accept the oldest undelivered write if its versions match, and reports whether it did.
func (r *rig) decide() bool {
	w := r.log.writes[r.log.settled]
	first, count := w.objects()
	versions := r.owner.versions[first : first+count]
	if r.position++; !slices.EqualFunc(w.before, versions, func(b before, v events.Position) bool { return b == before{Version: v} }) {
		r.must(r.log.settle(w.Number, never, r.position))
		return false
	}
	r.must(w.read(r.owner.content[w.Offset:w.Offset+w.Length], w.Offset))
	for i := range versions {
		versions[i] = r.position
	}
	r.must(r.log.settle(w.Number, r.position, r.position))
	return true
}

// follow has the copy apply all that the owner has.
func (r *rig) follow() {
	r.copy, r.applied = r.owner, r.position
	r.log.Retire(r.position)
	r.must(r.log.Trim())
}

// intrude has another write to the first object at the owner.
func (r *rig) intrude() {
	r.position++
	r.owner.versions[0] = r.position
	copy(r.owner.content[:], "hers")
}

func (r *rig) files() []string {
	names, _ := filepath.Glob(filepath.Join(r.folder, "*"))
	return names
}

func TestOneWriterReadsWhatItWroteAndIsNeverRefused(t *testing.T) {
	root := t.TempDir()
	seeded.Check(t, func(t *rapid.T) {
		defer os.RemoveAll(filepath.Join(root, "soft"))
		r := newRig(t, vfs.OS(), root, 16<<10)
		var want [imageSize]byte
		stretch := func(t *rapid.T) (offset, length uint64) {
			offset = rapid.Uint64Range(0, imageSize-1).Draw(t, "offset")
			return offset, rapid.Uint64Range(1, imageSize-offset).Draw(t, "length")
		}
		deliver := func(*rapid.T) {
			if writes, _ := r.log.Undelivered(); writes > 0 && !r.decide() {
				t.Fatal("a write was refused")
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				offset, length := stretch(t)
				data := make([]byte, length)
				_, _ = rand.NewChaCha8([32]byte{rapid.Byte().Draw(t, "seed")}).Read(data)
				if err := r.write(offset, string(data), false); fault.CodeOf(err) != fault.NoSpace {
					r.must(err)
					copy(want[offset:], data)
				}
			},
			"zero": func(t *rapid.T) {
				offset, length := stretch(t)
				r.device.Zero(context.Background(), nbd.ZeroRequest{Offset: offset, Length: length}, func(err error) {
					if err == nil {
						clear(want[offset : offset+length])
					}
				})
			},
			"deliver": deliver,
			"follow":  func(*rapid.T) { r.follow() },
			"restart": func(*rapid.T) { r.open() },
			"": func(t *rapid.T) {
				r.demand(0, string(want[:]))
				offset, length := stretch(t)
				r.demand(offset, string(want[offset:offset+length]))
			},
		})
		for range r.log.writes {
			deliver(t)
		}
		r.follow()
		if r.must(r.log.Close()); r.owner.content != want || len(r.files()) > 0 {
			t.Fatalf("the owner has other content, or files are left: %v", r.files())
		}
	})
}

func TestARefusalTakesWhatStandsOnItAndFailsSessionsUntilAClear(t *testing.T) {
	r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
	r.must(errors.Join(r.write(0, "mine", false), r.write(objectSize, "apart", false), r.write(8, "on top", false)))
	r.intrude()
	if got := []bool{r.decide(), r.decide(), r.decide()}; !slices.Equal(got, []bool{false, true, false}) {
		t.Errorf("taken: %v", got)
	}
	r.follow()
	for i, next := range []func(){func() {}, func() { r.connect(0) }, r.open} {
		next()
		if err := r.write(0, "late", false); nbd.Errno(err) != wire.EIO {
			t.Errorf("a write of session %d: %v", i, err)
		}
	}
	r.must(r.device.Close(t.Context()))
	r.connect(r.position + 1)
	r.demand(0, "hers\x00\x00\x00\x00\x00")
	if r.must(r.write(0, "anew", false)); !r.decide() {
		t.Error("a write on what the owner has was refused")
	}
}

func TestASessionDoesNotWriteOverWhatAnotherChangedUnderIt(t *testing.T) {
	for _, shared := range []bool{false, true} {
		r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
		r.owner.shared = shared
		r.must(r.write(0, "mine", false))
		r.decide()
		r.intrude()
		r.follow()
		r.must(r.write(objectSize, "apart", false))
		if err := r.write(0, "late", false); (nbd.Errno(err) == wire.EIO) == shared {
			t.Errorf("shared: %v, and the write ends with %v", shared, err)
		}
		r.must(r.device.Close(t.Context()))
		r.connect(r.position + 1)
		r.must(r.write(0, "anew", false))
	}
}

func TestARefusedWriteDoesNotVanishUnderALaterSession(t *testing.T) {
	r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
	r.must(errors.Join(r.write(objectSize, "apart", false), r.write(0, "mine", false)))
	r.intrude()
	r.decide()
	r.decide()
	if _, err := r.log.Export(t.Context(), nbd.Info{}, &r.copy, &r.copy, r.applied, 0); !errors.Is(err, ErrLagging) {
		t.Errorf("a session while the refused write waits behind one that the copy lacks: %v", err)
	}
	r.follow()
	_, err := r.log.Export(t.Context(), nbd.Info{}, &r.copy, &r.copy, r.applied, r.position+1) // an operator has cleared it
	r.must(err)
	r.open()
	r.demand(0, "hers")
}

// failingAt returns a disk at which the nth operation of a kind fails, among those on the log's own files.
func failingAt(kind vfstest.OpKind, n int, err error) vfs.FS {
	return vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind != kind || filepath.Ext(op.Name) != suffix {
			return nil
		}
		if n--; n == 0 {
			return err
		}
		return nil
	})
}

func TestThePiecesOfAFailedWriteAreDelivered(t *testing.T) {
	r := newRig(t, failingAt(vfstest.OpWrite, 2, syscall.ENOSPC), t.TempDir(), 1<<20)
	err := r.log.change(&sessions{}, 0, large{&r.copy}, zeroed, 0, large{}.Size(), nil)
	if writes, _ := r.log.Undelivered(); err == nil || writes != 1 || len(r.log.wrote) == 0 {
		t.Errorf("%v: %d writes are undelivered, and %d told", err, writes, len(r.log.wrote))
	}
}

// large is an image that one entry cannot cover.
type large struct{ *memory }

func (large) Size() uint64                         { return 2 * events.ObjectsPerEntryMax * objectSize }
func (large) ObjectVersion(uint64) events.Position { return 0 }

func TestATornEndIsSaved(t *testing.T) {
	r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
	r.must(errors.Join(r.write(0, "whole", true), r.write(0, "torn!", false)))
	torn := r.log.writes[1]
	r.must(os.Truncate(r.files()[0], torn.end-2))
	r.open()
	r.demand(0, "whole")
	r.must(r.write(0, "W", false))
	r.open()
	r.demand(0, "Whole")
	if again := r.log.writes[1]; len(r.files()) != 4 || again.Epoch == torn.Epoch { // two files have the bindings
		t.Errorf("files %v, and the next write is %+v", r.files(), again.head)
	}
}

func TestDamageBeforeTheEndIsRefused(t *testing.T) {
	for name, damage := range map[string]func(files []string) error{
		"short":    func(files []string) error { return os.Truncate(files[0], 100) },
		"missing":  func(files []string) error { return os.Remove(files[1]) },
		"no first": func(files []string) error { return os.Remove(files[0]) },
	} {
		r := newRig(t, vfs.OS(), t.TempDir(), 4<<10)
		for range 3 {
			r.must(r.write(0, string(make([]byte, 1<<10)), false))
		}
		r.must(errors.Join(r.log.Close(), damage(r.files())))
		if _, err := Open(r.fs, r.folder, r.limit, slog.New(slog.DiscardHandler)); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestAPowerCutLeavesAllThatWasFlushed cuts before each change of a file.
func TestAPowerCutLeavesAllThatWasFlushed(t *testing.T) {
	root, rng := t.TempDir(), rand.New(rand.NewPCG(1, 2))
	var r *rig
	var crash *vfstest.Crash
	var flushed, begun byte
	crash = vfstest.NewCrash(vfs.OS(), func(vfstest.Op) {
		if r == nil {
			return
		}
		left := t.TempDir()
		r.must(crash.Image(root, left, rng))
		after := newRig(t, vfs.OS(), left, r.limit)
		after.copy = r.copy
		got := after.read(0, 700)
		if after.must(after.log.Close()); got[0] < flushed || got[0] > begun || !bytes.Equal(got, bytes.Repeat(got[:1], 700)) {
			t.Fatalf("write %d was flushed and %d begun, and it reads %v", flushed, begun, got)
		}
	})
	r = newRig(t, crash, root, 8<<10)
	for begun = 1; begun < 16; begun++ {
		if r.must(r.write(0, string(bytes.Repeat([]byte{begun}, 700)), begun%2 == 0)); begun%2 == 0 {
			flushed = begun
		}
		if begun > 3 {
			r.must(r.log.Sync())
			r.decide()
			r.follow()
		}
	}
}

func TestAFullLogTakesMoreOnceItIsDelivered(t *testing.T) {
	r, data := newRig(t, vfs.OS(), t.TempDir(), 4<<10), string(make([]byte, 1500))
	r.must(errors.Join(r.write(0, data, false), r.write(0, data, false)))
	if err := r.write(0, data, false); fault.CodeOf(err) != fault.NoSpace {
		t.Fatalf("beyond the bound: %v", err)
	}
	r.decide()
	r.follow()
	r.must(r.write(0, data, false))
}

func TestAFailedWriteLeavesNothingAndAFailedSyncIsForGood(t *testing.T) {
	r := newRig(t, failingAt(vfstest.OpWrite, 2, syscall.ENOSPC), t.TempDir(), 1<<20)
	r.must(r.write(0, "first", false))
	if err := r.write(0, string(make([]byte, 1000)), false); fault.CodeOf(err) != fault.NoSpace {
		t.Fatalf("at a full disk: %v", err)
	}
	r.must(r.write(0, "F", true))
	r.open()
	r.demand(0, "First")

	r = newRig(t, failingAt(vfstest.OpSync, 1, syscall.EIO), t.TempDir(), 1<<20)
	if r.write(0, "a", true) == nil || r.log.Sync() == nil || r.write(0, "b", false) == nil {
		t.Error("the log goes on after a failed sync")
	}
}

func TestExtentsShowTheLog(t *testing.T) {
	r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
	r.must(r.write(objectSize+10, "data", false))
	var got []nbd.Extent
	for offset := uint64(0); offset < imageSize; offset += got[len(got)-1].Length {
		found, err := r.device.Extents(t.Context(), offset, imageSize-offset)
		r.must(err)
		got = append(got, found...)
	}
	want := []nbd.Extent{{Length: objectSize + 10, Hole: true, Zero: true}, {Length: 4}, {Length: imageSize - objectSize - 14, Hole: true, Zero: true}}
	if !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}

func TestOverwritingCuresABadBlockOfTheCopy(t *testing.T) {
	r := newRig(t, vfs.OS(), t.TempDir(), 1<<20)
	copy(r.copy.content[100:], "a bad block")
	r.copy.bad = 103
	if err := r.device.ReadAt(t.Context(), make([]byte, 11), 100); !errors.Is(err, syscall.EIO) {
		t.Fatalf("a read of the bad block: %v", err)
	}
	r.must(r.write(102, "new", false))
	r.demand(100, "a new block")
}
