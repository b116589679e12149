package store

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// Other versions read the notes, and what a power loss leaves depends on the order of writes and syncs.
func TestNotesKeepTheirBytesAndSyncs(t *testing.T) {
	var ops []string
	fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		ops = append(ops, fmt.Sprint(op.Kind, " ", filepath.Base(op.Name)))
		return nil
	})
	dir := filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, fsys, dir)
	ops = nil
	did := func(err error, name, wantOps, wantBytes string) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(filepath.Join(dir, name))
		if got := strings.Join(ops, ", "); err != nil || got != wantOps || hex.EncodeToString(b) != wantBytes {
			t.Errorf("%q, %q (%v); want %q, %q", got, hex.EncodeToString(b), err, wantOps, wantBytes)
		}
		ops = nil
	}
	damage := func(asked, want uint64) error {
		seen, err := RecordDamage(fsys, dir, asked)
		if seen != want {
			t.Errorf("the damage was seen at request %d, not %d", seen, want)
		}
		return err
	}
	mark := events.Mark{Position: 1<<32 | 2, Chain: 0xabcdef}
	did(r.Markers().RecordSafe(mark, 3), "safe", "create safe, write safe", "03000000000000000200000001000000efcdab0000000000e2da0fb114156cba")
	did(r.Markers().RecordSafe(mark, 4), "safe", "write safe", "04000000000000000200000001000000efcdab0000000000e45939a91ee00fde")
	did(r.Markers().RecordDue(5), "due", "create due, write due, sync due, syncdir r", "05000000000000003d59c2d52d0bbe89")
	did(r.Markers().RecordDue(6), "due", "write due, sync due", "06000000000000000349a011341eed9a")
	did(r.ContinueAfter(7), "safe", "write due, sync due, write safe, sync safe", "07000000000000000200000001000000efcdab0000000000cdca4b5e088cbebc")
	did(r.Markers().ClearDue(), "due", "write due, sync due", "00000000000000000000000000000000")
	did(r.Markers().ClearDue(), "due", "", "00000000000000000000000000000000")
	did(damage(8, 8), "damaged", "create damaged, read damaged, write damaged, sync damaged, syncdir r", "08000000000000004e24ac59698cb4f2")
	did(damage(9, 8), "damaged", "create damaged, read damaged, syncdir r", "08000000000000004e24ac59698cb4f2")
	if err := os.Truncate(filepath.Join(dir, "damaged"), 15); err != nil {
		t.Fatal(err)
	}
	did(damage(9, 9), "damaged", "create damaged, read damaged, write damaged, sync damaged, syncdir r", "09000000000000008cc95d144a400cb1")
}

// The note survives power loss as soon as it was made, and is gone as soon as it was taken
// back. One that is damaged is none.
func TestDueNoteSurvivesPowerLoss(t *testing.T) {
	for seed := range seeded.Each(t, tier.Rounds(uint64(20))) {
		rng := rand.New(rand.NewPCG(seed, 21))
		fsys, dir := vfstest.NewCrash(vfs.OS(), nil), filepath.Join(sitetest.MemoryFolder(t), "r")
		r := create1(t, fsys, dir)
		cut := func(want uint64, noted bool) {
			t.Helper()
			after := filepath.Join(sitetest.MemoryFolder(t), "after")
			if err := fsys.Image(dir, after, rng); err != nil {
				t.Fatal(err)
			}
			opened := reopen(t, vfs.OS(), after)
			if got, ok := opened.Markers().RecordedDue(); got != want || ok != noted {
				t.Fatalf("seed %d: after power loss %d, %v; want %d, %v", seed, got, ok, want, noted)
			}
			if err := opened.Close(); err != nil {
				t.Fatal(err)
			}
		}
		cut(0, false)
		for _, sequence := range []uint64{0, 7, 1 << 40} {
			if err := r.Markers().RecordDue(sequence); err != nil {
				t.Fatal(err)
			}
			cut(sequence, true)
		}
		if err := r.ContinueAfter(3); err != nil {
			t.Fatal(err)
		}
		cut(3, true)
		if err := r.Markers().ClearDue(); err != nil {
			t.Fatal(err)
		}
		cut(0, false)
		if err := r.ContinueAfter(4); err != nil {
			t.Fatal(err)
		}
		cut(0, false)
	}
}

func TestDamagedDueNoteIsNone(t *testing.T) {
	dir := filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, vfs.OS(), dir)
	if err := r.Markers().RecordDue(7); err != nil {
		t.Fatal(err)
	}
	if _, err := r.markers.due.file.WriteAt([]byte{8}, 0); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if got, ok := reopen(t, vfs.OS(), dir).Markers().RecordedDue(); ok {
		t.Errorf("a damaged note of %d counts", got)
	}
}

// The note of a journal that is no more never outlives the journal, whenever power is lost
// and whatever of the note had reached the disk: the new journal, which is shorter, would be
// taken for one that has lost its tail.
func TestSafeNoteDoesNotOutliveItsJournal(t *testing.T) {
	give := map[string]func(r *Store, common events.Mark) error{
		"replaced": func(r *Store, common events.Mark) error {
			if err := r.Rewind(common); err != nil {
				return err
			}
			return r.JournalReplaced()
		},
		"given up": func(r *Store, _ events.Mark) error { return r.ContinueAfter(0) },
	}
	for name, giveUp := range give {
		t.Run(name, func(t *testing.T) {
			for seed := range tier.Rounds(uint64(10)) {
				noteGoesWithItsJournal(t, seed, name == "replaced", giveUp)
			}
		})
	}
}

func noteGoesWithItsJournal(t *testing.T, seed uint64, always bool, giveUp func(*Store, events.Mark) error) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 5))
	var fsys *vfstest.Crash
	dir, armed := filepath.Join(sitetest.MemoryFolder(t), "r"), false
	cut := func(done bool) {
		after := filepath.Join(sitetest.MemoryFolder(t), "after")
		if err := fsys.Image(dir, after, rng); err != nil {
			t.Fatal(err)
		}
		opened := reopen(t, vfs.OS(), after)
		_, seq := opened.Committed()
		again := opened.NewJournal() || !done && !always // or it is asked for again
		if _, noted := opened.Markers().RecordedSafe(); noted > seq && !again {
			t.Fatalf("seed %d: the journal goes on behind message %d, and message %d is noted", seed, seq, noted)
		}
		if err := opened.Close(); err != nil {
			t.Fatal(err)
		}
	}
	fsys = vfstest.NewCrash(vfs.OS(), func(vfstest.Op) {
		if armed {
			cut(false)
		}
	})
	r := create1(t, fsys, dir)
	j := twoImages()
	common := j.mark
	j.claim(1)
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	if err := r.Markers().RecordSafe(j.mark, 100); err != nil {
		t.Fatal(err)
	}
	if err := r.markers.safe.file.Sync(); err != nil { // the kernel has written it back by itself
		t.Fatal(err)
	}
	if err := fsys.SyncDir(dir); err != nil {
		t.Fatal(err)
	}
	armed = true
	err := giveUp(r, common)
	armed = false
	if err != nil {
		t.Fatal(err)
	}
	cut(true)
}
