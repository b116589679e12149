package journal

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

func logEnd(t *testing.T, at *sitetest.Site, d *directory) uint64 {
	t.Helper()
	state, err := at.Bus.State(t.Context(), events.JournalStream(d.dir.Name, d.dir.ID))
	wantNil(t, err)
	return state.Last
}

// A fenced owner detects the fence when it announces its position. It accepts nothing more, and never claims a tag
// again: neither when it reopens, nor on an acquire in the fenced epoch. In a later epoch it may. The test fails if a
// tag is claimed without the check.
func TestFencedOwner(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 4<<20)
	dev := open(t, s, "vms/prod/disk0")
	write(t, dev, pattern(1, 4096), 0, true)
	at.Fence(t, d.dir.ID, 1)
	write(t, dev, pattern(2, 4096), 4096, true) // until the next owner claims a tag this is no harm
	d.opened.Applier.RequestCheckpoint()
	sitetest.Eventually(t, "the owner is fenced", func() bool { state, _ := d.stateAndError(); return state == Fenced })
	if _, err := d.stateAndError(); !errors.Is(err, applier.ErrFenced) || fault.CodeOf(err) != fault.Fenced {
		t.Errorf("it says %v", err)
	}
	if err := <-later(t, dev, pattern(3, 4096), 8192, false); err == nil {
		t.Error("a fenced owner took a write")
	}
	end := logEnd(t, at, d)
	r := &events.AcquireRequested{
		Operation: "2", Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod",
	}
	if _, err := s.Acquire(t.Context(), r); fault.CodeOf(err) != fault.Fenced {
		t.Errorf("acquired in a fenced epoch: %v", err)
	}
	_, _, err := s.Release(t.Context(), &events.ReleaseRequested{Assignment: r.Assignment, Pool: "vms", Path: "/prod", Demote: true})
	if !errors.Is(err, applier.ErrFenced) {
		t.Errorf("demoted in a fenced epoch: %v", err)
	}
	if now := logEnd(t, at, d); now != end {
		t.Errorf("a fenced owner wrote messages %d to %d", end+1, now)
	}
	r.Operation, r.Epoch = "3", 2
	_, err = s.Acquire(t.Context(), r)
	wantNil(t, err)
	if m, err := at.Bus.Last(t.Context(), events.StreamPositions, events.PositionSubject(d.dir.ID, s.followers.Self())); err != nil {
		t.Fatal(err)
	} else if fact, err := events.Unmarshal(m.Data); err != nil || fact.(*events.PositionCommitted).Epoch != 2 {
		t.Errorf("the last word is %+v, %v", fact, err)
	}
}

// A node that was suspended between the end of its replay and its claim is fenced and replaced meanwhile. Its claim is
// refused, and it does not continue after its successor.
func TestFencedBeforeItClaims(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	d := acquire(t, s)
	wantNil(t, d.opened.announceCommit(t.Context(), d.opened.Applier.Marks().Committed)) // it knows that there is no fence
	overtake(t, at, d)                                                                   // the successor's claim
	end := logEnd(t, at, d)
	at.Fence(t, d.dir.ID, 1)
	if err := d.opened.claimWithRetry(t.Context(), events.TagOpened, nil); !errors.Is(err, applier.ErrFenced) {
		t.Errorf("the claim ended with %v", err)
	}
	if err := d.opened.claimTag(t.Context(), events.TagOpened); !errors.Is(err, applier.ErrFenced) && !errors.Is(err, bus.ErrOvertaken) {
		t.Errorf("the claim ended with %v", err)
	}
	if now := logEnd(t, at, d); now != end {
		t.Errorf("a fenced owner claimed a tag: messages %d to %d", end+1, now)
	}
}

// A copy that has replaced another has no part in the site's journal yet, and would recreate it. If another node became
// the owner meanwhile, the journal contains what that node acknowledged, and must be left alone.
func TestReplacedCopyIsNoOwners(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 4<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	stop()
	end := logEnd(t, at, d)

	other := *at
	other.Node.Name, other.Node.Data = "n2", sitetest.Folder(t)
	fresh, err := store.Create(vfs.OS(), store.StagingDir(other.Node.ReplicaDir(d.dir.ID)), store.Identity{Directory: d.dir.ID, Name: d.dir.Name})
	wantNil(t, err)
	wantNil(t, fresh.BecomeReplacement(1, ""))
	wantNil(t, fresh.Close())
	s, _ = start(t, &other)
	if _, err := s.Acquire(t.Context(), asMaster()); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("acquired with %v", err)
	}
	if now := logEnd(t, at, d); now != end {
		t.Errorf("the journal ended at message %d, and ends at %d", end, now)
	}
	at.Fence(t, d.dir.ID, 2)
	r := asMaster()
	r.Operation, r.Epoch, r.Promote = "promote", 2, events.TagForced
	if _, err := s.Acquire(t.Context(), r); fault.CodeOf(err) != fault.Fenced {
		t.Errorf("promoted in a fenced epoch: %v", err)
	}
	if now := logEnd(t, at, d); now != end {
		t.Errorf("the journal ended at message %d, and ends at %d", end, now)
	}
}
