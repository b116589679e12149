package store

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func testIdentity() Identity {
	return Identity{Directory: "0123456789abcdef", Name: events.DirectoryName{Pool: "vms", Path: "/prod"}, History: "h1"}
}

func create1(t testing.TB, fsys vfs.FS, dir string) *Store {
	t.Helper()
	r, err := Create(fsys, dir, testIdentity())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

func reopen(t testing.TB, fsys vfs.FS, dir string) *Store {
	t.Helper()
	r, err := Open(fsys, dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

func mustApply(t testing.TB, r *Store, m events.JournalMessage) {
	t.Helper()
	if err := r.Apply(m, 1); err != nil {
		t.Fatal(err)
	}
}

func mustCheckpoint(t testing.TB, r *Store) events.Mark {
	t.Helper()
	mark, err := r.Checkpoint(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return mark
}

// replay applies the messages of a journal after the applied ones.
func replay(r *Store, messages []events.JournalMessage) error {
	return replaySteps(r, messages, 1)
}

// replaySteps is replay with a number of messages at once.
func replaySteps(r *Store, messages []events.JournalMessage, n int) error {
	for next := 0; next < len(messages); {
		from, to := next, stepEnd(messages, next, n)
		for from < to && messages[from].Ends().Position <= r.Applied().Position {
			from++
		}
		if from < to {
			if err := r.ApplyRun(messages[from:to], uint64(to)); err != nil {
				return err
			}
		}
		next = to
	}
	return nil
}

// compactSome takes some steps of compaction.
func compactSome(t testing.TB, r *Store, rng *rand.Rand) {
	t.Helper()
	r.compactor.step = stepSize{bytes: 4 * BlockSize, objects: 1 + rng.IntN(4)}
	for range 1 + rng.IntN(4) {
		if _, err := r.Compactor().Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for _, info := range r.Images() {
		if rng.IntN(4) == 0 {
			if _, err := r.Compactor().Pull(t.Context(), info.ID); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestCreateOpenDestroy(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "r")
	if _, err := Open(vfs.OS(), dir); !errors.Is(err, ErrNotFound) || fault.CodeOf(err) != fault.NotFound {
		t.Fatalf("open of nothing: %v", err)
	}
	if err := Destroy(vfs.OS(), dir); !errors.Is(err, ErrNotFound) {
		t.Fatalf("destroy of nothing: %v", err)
	}
	r := create1(t, vfs.OS(), dir)
	for what, f := range map[string]func() error{
		"open":    func() error { _, err := Open(vfs.OS(), dir); return err },
		"create":  func() error { _, err := Create(vfs.OS(), dir, testIdentity()); return err },
		"destroy": func() error { return Destroy(vfs.OS(), dir) },
	} {
		if err := f(); !errors.Is(err, vfs.ErrLocked) || fault.CodeOf(err) != fault.Busy {
			t.Errorf("%s of a replica in use: %v", what, err)
		}
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Errorf("second close: %v", err)
	}
	if _, err := r.Checkpoint(context.Background()); !errors.Is(err, ErrClosed) {
		t.Errorf("checkpoint after close: %v", err)
	}
	if _, err := Create(vfs.OS(), dir, testIdentity()); !errors.Is(err, ErrExists) || fault.CodeOf(err) != fault.Exists {
		t.Errorf("create over a replica: %v", err)
	}
	r = reopen(t, vfs.OS(), dir)
	if got := r.Identity(); got != testIdentity() {
		t.Errorf("identity %+v", got)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Destroy(vfs.OS(), dir); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after destroy: %v", err)
	}
}

func TestApplyMatchesModel(t *testing.T) {
	for seed := range tier.Rounds(uint64(40)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			applyRandom(t, rand.New(rand.NewPCG(seed, 1)))
		})
	}
}

// applyRandom applies a history with staging ahead, checkpoints and reopenings.
func applyRandom(t *testing.T, rng *rand.Rand) {
	dir := filepath.Join(t.TempDir(), "r")
	r := create1(t, vfs.OS(), dir)
	j := newJournal(rng.IntN)
	for range 60 {
		j.random(8)
	}
	staged := 0
	for i, m := range j.messages {
		for ahead := rng.IntN(4); staged < len(j.messages) && staged <= i+ahead; staged++ {
			if b, ok := j.messages[staged].(*events.Batch); ok {
				r.Stage(b)
			}
		}
		if err := r.Apply(m, uint64(i)); err != nil {
			t.Fatal(err)
		}
		if staged == i+1 {
			if err := j.states[i].differs(r); err != nil {
				t.Fatalf("after message %d: %v", i, err)
			}
		}
		if rng.IntN(3) == 0 {
			compactSome(t, r, rng)
			if staged == i+1 {
				if err := j.states[i].differs(r); err != nil {
					t.Fatalf("after compaction behind message %d: %v", i, err)
				}
			}
		}
		if rng.IntN(6) == 0 {
			if mark := mustCheckpoint(t, r); !mark.Same(m.Ends()) {
				t.Fatalf("checkpoint %v after %v", mark, m.Ends())
			}
		}
		if rng.IntN(10) == 0 {
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			r = reopen(t, vfs.OS(), dir)
			if err := replay(r, j.messages[:i+1]); err != nil {
				t.Fatal(err)
			}
			r.FinishRecovery()
			j.states[i].check(t, r)
			checkNoAlarm(t, r)
			staged = i + 1
		}
	}
	for _, img := range r.catalogue.images {
		for i := range img.stripes {
			if n := len(img.stripes[i].staged); n > 0 {
				t.Errorf("%d objects are still staged over after all was applied", n)
			}
		}
	}
}

// Claims that nothing followed are given up, durably, and another history goes on from there.
func TestRewind(t *testing.T) {
	for _, saved := range []bool{true, false} { // the claims were checkpointed, or not
		dir := sitetest.MemoryFolder(t)
		j := twoImages()
		j.batch(events.Written{Image: 1, Data: []byte{1}})
		common := j.mark
		fork := *j
		fork.now = j.now.clone()
		fork.claim(7)
		fork.batch(events.Written{Image: 1, Data: []byte{2}})
		j.claim(1)
		j.claim(1)
		r := create1(t, vfs.OS(), dir)
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		if saved {
			mustCheckpoint(t, r)
		}
		if err := r.Rewind(common); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if _, tags, end := r.History(); len(tags) != 1 || !end.Same(common) || !r.NewJournal() {
				t.Fatalf("saved %v: %d tags, at %v, new journal %v", saved, len(tags), end.Position, r.NewJournal())
			}
			if _, seq := r.Committed(); seq != 0 {
				t.Errorf("saved %v: committed at message %d of a journal that is to be empty", saved, seq)
			}
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			r = reopen(t, vfs.OS(), dir)
		}
		if err := r.JournalReplaced(); err != nil {
			t.Fatal(err)
		}
		if err := replay(r, fork.messages[len(fork.messages)-2:]); err != nil {
			t.Fatal(err)
		}
		fork.now.check(t, r)
		mustCheckpoint(t, r)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, vfs.OS(), dir)
		if _, tags, end := r.History(); len(tags) != 2 || !end.Same(fork.mark) || r.NewJournal() {
			t.Fatalf("saved %v: %d tags, at %v", saved, len(tags), end.Position)
		}
		fork.now.check(t, r)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// Entries are never given up, and a mark that is none of this history is no way back.
func TestRewindLosesNothing(t *testing.T) {
	j := twoImages()
	created := j.mark
	j.claim(1)
	first := j.mark
	j.batch(events.Written{Image: 1, Data: []byte{1}})
	written := j.mark
	j.claim(1)
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	other := written
	other.Chain++
	for name, to := range map[string]events.Mark{
		"entries behind it": created, "a claim that entries follow": first, "the end itself": j.mark, "another chain": other,
	} {
		if err := r.Rewind(to); fault.CodeOf(err) != fault.NotReady {
			t.Errorf("%s: %v", name, err)
		}
		if _, tags, end := r.History(); !end.Same(j.mark) || len(tags) != 3 || r.NewJournal() {
			t.Errorf("%s: %d tags, at %v", name, len(tags), end.Position)
		}
	}
	if err := r.Rewind(written); err != nil {
		t.Error(err)
	}
}

func TestChangedSince(t *testing.T) {
	j := twoImages()
	j.batch(events.Written{Image: 1, Data: []byte{1}}, events.Written{Image: 2, Offset: 8 << 10, Data: []byte{1}})
	middle := j.mark.Position
	j.batch(events.Written{Image: 1, Offset: 1, Data: []byte{2}}, events.Written{Image: 1, Offset: 3, Data: []byte{2}})
	j.batch(events.Zeroed{Image: 2, Offset: 16 << 10, Length: 9 << 10}) // two objects
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	for since, want := range map[events.Position]uint64{0: 4, middle: 3, j.mark.Position: 0} {
		if got := r.ChangedSince(since); got != want {
			t.Errorf("%d objects changed behind %v, want %d", got, since, want)
		}
	}
}

// The count tells an operator what each side of a split brain has written, and policy how large a replica is.
func TestChangesBeforeASnapshotCount(t *testing.T) {
	o := newOwner(t, rand.New(rand.NewPCG(1, 1)), create1(t, vfs.OS(), newDir(t)), newModel())
	want := func(what string, since events.Position, objects uint64) {
		t.Helper()
		if got := o.r.ChangedSince(since); got != objects {
			t.Errorf("%s: %d objects changed, want %d", what, got, objects)
		}
	}
	o.write(events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: BlockSize}, fillBlocks(1, 0, 2, 1))
	common := o.j.mark.Position
	o.write(fillBlocks(1, 8, 4, 2), events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	want("after a snapshot", common, 4)
	want("in the whole history", 0, 6)
	o.write(fillBlocks(1, 11, 2, 3))
	want("with an object in both layers", common, 5)
	o.write(events.SnapshotProtected{Image: 1, Snapshot: 1}, events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1})
	want("with a clone", common, 5)
	o.write(events.ImageResized{Image: 1, Size: 10 * BlockSize})
	want("after a shrink", common, 2)
}

// Backups outlive releases.
func TestUUIDsNeverChange(t *testing.T) {
	t.Parallel()
	for got, want := range map[string]string{
		SnapshotUUID(1, 2, 3):               "5b6b7d2d-8f2b-88a9-a19d-5870ff1f656c",
		Identity{History: "h"}.ImageUUID(1): "761e0306-4a08-8399-b823-272fc1f3a967",
	} {
		if got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
