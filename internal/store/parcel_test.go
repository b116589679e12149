package store

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

// filling is a journal that creates an image, fills it, and writes to it.
type filling struct {
	t                     *testing.T
	entry                 events.ImageFilled
	created, filled, then *events.Batch
	claim                 events.JournalMessage
	content               []byte
}

const fillingObjectSize = 2 * BlockSize

func newFilling(t *testing.T) *filling {
	f := &filling{t: t, entry: events.ImageFilled{Image: 1, Size: 7*BlockSize + 512, Parcel: 1<<63 + 1}}
	f.content = make([]byte, f.entry.Size)
	rand.NewChaCha8([32]byte{}).Read(f.content[fillingObjectSize+100:])
	j := newJournal(rand.New(rand.NewPCG(1, 2)).IntN)
	j.claim(1)
	next := func(e events.Event) *events.Batch {
		b := events.NewBatchBuilder(nil)
		b.Append(events.Entry{Before: []events.Position{j.mark.Position}, Event: e})
		return j.seal(b)
	}
	f.claim, f.created = j.messages[0], j.batch(events.ImageCreated{Image: 1, Name: "a", Size: f.entry.Size, ObjectSize: fillingObjectSize})
	f.filled = next(f.entry)
	f.then = next(events.Written{Image: 1, Offset: 3 * BlockSize, Data: f.content[3*BlockSize:][:10]})
	return f
}

func (f *filling) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// replay applies the messages up to last that a store lacks.
func (f *filling) replay(st *Store, last *events.Batch) error {
	for i, m := range []events.JournalMessage{f.claim, f.created, f.filled, f.then} {
		if end := m.Ends().Position; end > st.Applied().Position && end <= last.End.Position {
			if err := st.Apply(m, uint64(i+1)); err != nil {
				return err
			}
		}
	}
	return nil
}

// deliver seals a parcel whose writes end on no block's boundary.
func (f *filling) deliver(st *Store) error {
	p, err := st.NewParcel(f.entry, fillingObjectSize)
	if err != nil {
		return err
	}
	defer p.Close()
	const first, second = fillingObjectSize + 100, 5*BlockSize + 7
	if err := errors.Join(p.Write(f.content[second:], second), p.Drain(), p.Write(f.content[first:second], first)); err != nil {
		return err
	}
	return p.Seal()
}

func (f *filling) wantParcels(st *Store, want int) {
	f.t.Helper()
	if got, _ := filepath.Glob(filepath.Join(st.dir, parcelPrefix+"*")); len(got) != want {
		f.t.Fatalf("the parcels are %q, want %d", got, want)
	}
}

// finish replays all, compacts, and checks the result.
func (f *filling) finish(st *Store) {
	f.t.Helper()
	f.must(f.replay(st, f.then))
	st.FinishRecovery()
	mustCheckpoint(f.t, st)
	for more, err := true, error(nil); more; f.must(err) {
		more, err = st.Compactor().Compact(f.t.Context())
	}
	img, _ := st.Image(1)
	got := make([]byte, img.Size())
	_, err := img.ReadAt(got, 0)
	f.must(err)
	if !bytes.Equal(got, f.content) || len(st.Layers()) != 1 || img.active.unproven > 0 {
		f.t.Fatalf("other content, or %d layers, or %d unproven blocks", len(st.Layers()), img.active.unproven)
	}
	f.wantParcels(st, 0)
}

func TestParcelSurvivesPowerCuts(t *testing.T) {
	f, dir := newFilling(t), newDir(t)
	st := create1(t, vfs.OS(), dir)
	f.must(errors.Join(f.deliver(st), st.Close())) // a standby may not have the image yet
	var crash *vfstest.Crash
	var cuts []string
	rng := rand.New(rand.NewPCG(1, 2))
	crash = vfstest.NewCrash(vfs.OS(), func(vfstest.Op) {
		cuts = append(cuts, newDir(t))
		if err := crash.Image(dir, cuts[len(cuts)-1], rng); err != nil {
			t.Error(err)
		}
	})
	st = reopen(t, crash, dir)
	st.syncLimit = 1
	f.finish(st)
	f.must(st.Close())
	for _, cut := range append(cuts, dir) {
		f.finish(reopen(t, vfs.OS(), cut))
	}
}

func TestParcelOnAFullDisk(t *testing.T) {
	f := newFilling(t)
	for _, kind := range []vfstest.OpKind{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpRename} {
		for n, failed := 1, true; failed; n++ {
			dir := newDir(t)
			f.must(create1(t, vfs.OS(), dir).Close())
			fsys := vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(kind, n, syscall.ENOSPC))
			st := reopen(t, fsys, dir)
			if f.deliver(st) != nil {
				f.wantParcels(st, 0)
				continue
			}
			_ = f.replay(st, f.then)
			_, _ = st.Checkpoint(t.Context())
			failed = fsys.Count(kind) >= n
			_ = st.Close()
			st = reopen(t, vfs.OS(), dir)
			if f.finish(st); len(st.Strays()) > 0 {
				t.Errorf("%v %d leaves %q", kind, n, st.Strays())
			}
		}
	}
}

func TestCopyWithoutTheParcelFails(t *testing.T) {
	f := newFilling(t)
	st := create1(t, vfs.OS(), newDir(t))
	f.must(f.replay(st, f.created))
	unsealed, err := st.NewParcel(f.entry, fillingObjectSize)
	f.must(err)
	defer unsealed.Close()
	if _, err := st.Check(f.entry); !errors.Is(err, ErrNoParcel) {
		t.Errorf("the check: %v", err)
	}
	for range 2 {
		if err := f.replay(st, f.filled); !errors.Is(err, ErrNoParcel) || fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("the entry: %v", err)
		}
	}
	f.must(st.Close())
	f.wantParcels(reopen(t, vfs.OS(), st.dir), 0)
}

func TestUnusedParcelIsDeleted(t *testing.T) {
	f := newFilling(t)
	for _, instead := range []events.Event{fillBlocks(2, 0, 1, 1), events.ImageRemoved{Image: 2}} {
		s := newSpecimen(t)
		s.write(events.ImageCreated{Image: 2, Name: "b", Size: f.entry.Size, ObjectSize: fillingObjectSize})
		f.entry.Image = 2
		f.must(f.deliver(s.r))
		mustCheckpoint(t, s.r)
		s.write(instead)
		f.wantParcels(s.r, 1)
		if _, err := s.r.Check(f.entry); err == nil {
			t.Errorf("it is accepted after %T", instead)
		}
		mustCheckpoint(t, s.r)
		if f.deliver(s.r) == nil {
			t.Errorf("it is sealed after %T", instead)
		}
		f.wantParcels(s.r, 0)
	}
}

func TestCutHasTheParcel(t *testing.T) {
	f := newFilling(t)
	st := create1(t, vfs.OS(), newDir(t))
	f.must(errors.Join(f.replay(st, f.created), f.deliver(st)))
	tracker := st.Track(1)
	f.must(f.replay(st, f.filled))
	if used := st.Images()[0].UsedBytes; used != 6*BlockSize {
		t.Errorf("the image uses %d bytes", used)
	}
	cut, err := tracker.Cut(nil)
	if f.must(err); cut.Blocks != 6 || tracker.Recall(f.filled, 0) {
		t.Errorf("the cut has %d blocks, or the journal seems to tell them", cut.Blocks)
	}
}
