package store

import (
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

func TestOnlyAnUncleanEndNeedsRecovery(t *testing.T) {
	s := newSpecimen(t)
	want := func(what string, recovering bool) {
		t.Helper()
		if s.restart(nil); s.r.Recovering() != recovering {
			t.Fatalf("%s: recovering is %v", what, !recovering)
		}
	}
	want("closed at a checkpoint", false)
	want("closed unchanged", false)
	s.write(partOf(1))
	want("closed after an entry", true)
	s.apply()
	mustCheckpoint(t, s.r)
	want("closed before the recovery had ended", true)
	s.r.FinishRecovery()
	want("closed after the recovery", false)

	// The marker of a clean end must not survive an entry that the checkpoint lacks.
	s.write(partOf(1))
	want("closed after an entry again", true)
}

func TestRecoveryRaisesNoAlarmAndCompactsNothing(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), fillBlocks(1, 0, 4, 2), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	mustCheckpoint(t, s.r)
	s.write(partOf(0), fillBlocks(1, 1, 1, 3), partOf(2))
	s.restart(func() { s.alter(2, 0, 1) })
	if _, err := s.image(1).ReadAt(make([]byte, 1), 0); !errors.As(err, new(*BadBlockError)) {
		t.Errorf("read of a torn block: %v", err)
	}
	s.apply()
	more, err := s.r.Compactor().Compact(t.Context())
	if _, pullErr := s.r.Compactor().Pull(t.Context(), 1); more || err != nil || fault.CodeOf(pullErr) != fault.NotReady {
		t.Errorf("compaction while recovering: %v, %v, %v", more, err, pullErr)
	}
	s.r.FinishRecovery()
	s.wantStates(1, "uggggggg")
	checkNoAlarm(t, s.r)

	s.alter(2, 3)
	s.write(partOf(3))
	s.wantStates(1, "uggBgggg")
}

// A killed process leaves all that it has written to its files.
func TestKillLeavesNothingUnproven(t *testing.T) {
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 6))
		o := newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel())
		for range 60 {
			o.j.random(6)
			if o.apply(); rng.IntN(6) == 0 {
				mustCheckpoint(t, o.r)
			}
			if rng.IntN(6) == 0 {
				o.r = o.reopened(o.r)
			}
		}
		for _, l := range o.r.layers.byID {
			if l.unproven > 0 {
				t.Errorf("seed %d: %d blocks of layer %d are unproven", seed, l.unproven, l.id)
			}
		}
	}
}

func TestPartialWriteMakesBadDurableFirst(t *testing.T) {
	s := newSpecimen(t)
	s.restart(func() { s.alter(1, 1) })
	s.must(s.r.Close())
	c := &crasher{t: t, rng: s.rng, dir: s.r.dir}
	written := false
	c.crash = vfstest.NewCrash(vfs.OS(), func(op vfstest.Op) {
		written = written || op.Kind == vfstest.OpWrite && op.Name == layerPath(c.dir, 1)
		for i := 0; written && i < 8; i++ {
			c.take(string(op.Kind))
		}
	})
	s.r = reopen(t, c.crash, c.dir)
	c.r = s.r
	s.write(partOf(1))
	if len(c.images) == 0 {
		t.Fatal("nothing was written")
	}
	for _, img := range c.images {
		s.r = reopen(t, vfs.OS(), img.dir)
		s.recover()
		s.wantStates(1, "gBgg")
	}
}

func TestRecoveryExcusesNoOtherDamage(t *testing.T) {
	s := newSpecimen(t)
	s.alter(1, 1)
	s.wantStates(1, "gBgg")
	mustCheckpoint(t, s.r)
	s.write(fillBlocks(1, 7, 1, 2))
	s.j.batch(partOf(1), snapshotOfFirst(1), partOf(2))
	s.restart(func() { s.alter(1, 2) })
	s.recover()
	s.wantStates(1, "gBBg") // one was known, and no entry has torn the other
}

func TestAnInheritedBlockStaysBadThroughAReplay(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	mustCheckpoint(t, s.r)
	s.alter(1, 1)
	s.write(partOf(1))
	s.restart(nil)
	s.recover()
	s.wantStates(1, "gBgg")
}

// The base of a cloned directory is never merged, so no entry can have torn it.
func TestRecoveryExcusesNoDamageInASharedFile(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	mustCheckpoint(t, s.r)
	s.must(os.Link(layerPath(s.r.dir, 1), s.r.dir+".link"))
	s.write(fillBlocks(1, 7, 1, 2))
	s.j.batch(partOf(1))
	s.restart(func() { s.alter(1, 1) })
	s.recover()
	s.wantStates(1, "gBgg")
}

// tear leaves block 0 of the active layer without its checksum, and block 1 known to be bad, and forgets the entry.
func (s *specimen) tear() {
	s.alter(1, 1)
	s.wantStates(1, "gB")
	mustCheckpoint(s.t, s.r)
	mark, now, had := s.j.mark, s.j.now.clone(), len(s.j.messages)
	s.write(fillBlocks(1, 0, 1, 2))
	s.j.mark, s.j.now, s.j.messages = mark, now, s.j.messages[:had]
}

func TestLostEntriesLeaveUnprovenBlocks(t *testing.T) {
	for name, goOn := range map[string]func(s *specimen){
		"reset": func(s *specimen) { s.must(s.r.ContinueAfter(9)) },
		"lossy": func(s *specimen) { s.r.ExpectLostEntries(); s.r.FinishRecovery() },
		"claim": func(s *specimen) {
			s.r.FinishRecovery()
			claim := events.TagClaimed{Tag: s.j.mark.Position.Tag() + 1<<16, Reason: events.TagLost, Site: "s", Node: "n", Incarnation: "i", Predecessor: s.j.mark}
			encoded, _ := claim.Encode(9)
			m, err := events.DecodeTagClaimed(encoded)
			s.must(err)
			mustApply(t, s.r, m)
		},
		"retained": func(s *specimen) {
			s.must(errors.Join(s.r.Close(), os.Rename(s.r.dir, RefusedDir(s.r.dir, "x"))))
			s.r = reopen(t, vfs.OS(), RefusedDir(s.r.dir, "x"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSpecimen(t)
			s.tear()
			s.restart(nil)
			goOn(s)
			mustCheckpoint(t, s.r)
			if s.restart(nil); s.r.Recovering() {
				t.Error("it still recovers")
			}
			s.wantStates(1, "uBgg")
		})
	}
}

func TestARefusedCopyRaisesNoAlarmWhenItIsOpenedAgain(t *testing.T) {
	s := newSpecimen(t)
	s.tear()
	s.must(errors.Join(s.r.Close(), os.Rename(s.r.dir, RefusedDir(s.r.dir, "x"))))
	s.r = reopen(t, vfs.OS(), RefusedDir(s.r.dir, "x"))
	s.restart(nil)
	s.wantStates(1, "uBgg")
}

func TestAnImageThatACrashedCopyLeavesInTheTrashIsReadable(t *testing.T) {
	s := newSpecimen(t)
	s.must(s.r.Trash().SetRetention(time.Hour))
	s.write(fillBlocks(1, 0, 1, 2))
	s.j.batch(events.ImageRemoved{Image: 1})
	fresh := create1(t, vfs.OS(), StagingDir(s.r.dir))
	s.must(replay(fresh, s.j.messages))
	s.must(errors.Join(fresh.BecomeReplacement(1, ""), fresh.Close(), s.r.Close()))
	_, err := Replace(vfs.OS(), s.r.dir)
	s.must(err)
	folders, err := RefusedFolders(vfs.OS(), s.r.dir)
	s.must(err)
	_, err = reopen(t, vfs.OS(), folders[0]).Trash().Images()[0].Content.ReadAt(make([]byte, BlockSize), 0)
	s.must(err)
}

// After a merge downwards, entries write to the file of the lower layer. A crash undoes the merge, but not the writes.
func TestCrashUndoesTheMergeOfAnActiveLayer(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), fillBlocks(1, 0, 1, 2), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	for len(s.r.Layers()) > 1 {
		_, err := s.r.Compactor().Compact(t.Context())
		s.must(err)
	}
	s.write(partOf(1))
	s.write(fillBlocks(1, 1, 2, 3))
	if s.restart(nil); len(s.r.Layers()) != 2 {
		t.Fatal("the merge is in a checkpoint")
	}
	s.recover()
	s.wantStates(1, "gggggggg")
	checkNoAlarm(t, s.r)
}

func TestQuarantinedImageIsReadWithoutAlarm(t *testing.T) {
	s := newSpecimen(t)
	s.fail = failing(vfstest.OpWrite, layerSuffix, syscall.EFBIG) // each attempt writes half of its data
	s.write(fillBlocks(1, 0, 1, 2))
	if s.wantStates(1, "uggg"); s.image(1).Quarantine() == nil {
		t.Error("the image is not quarantined")
	}
	checkNoAlarm(t, s.r)
}

func TestMissingChecksumsMakeBlocksUnproven(t *testing.T) {
	s := newSpecimen(t)
	s.alter(1, 1)
	s.wantStates(1, "gB")
	mustCheckpoint(t, s.r)
	s.restart(func() { s.must(os.Remove(checksumPath(s.r.dir, 1))) })
	if lost := s.r.LostChecksums(); !slices.Equal(lost, []string{"1.sum"}) {
		t.Errorf("lost are %q", lost)
	}
	s.restart(nil) // without a checkpoint
	s.wantStates(1, "uBuuuuuu-")
	s.write(fillBlocks(1, 0, 2, 2))
	s.wantStates(1, "gguuuuuu-")
}
