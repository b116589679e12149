package applier

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// The trimmed part only grows, and never past a follower or the copy's own checkpoint. A
// disconnected follower does not prevent trimming.
//
// TestTrim fills a log with more than 100 MiB while a slow follower stands at its
// beginning, somewhere in the middle, and is disconnected. What it or the store needs
// is never cut; the log shrinks as soon as they do not, without another write.
func TestTrim(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newRig(t)
	positions := NewPositions()
	close(positions.known)
	said := uint64(0)
	follower := func(p events.Position, state events.ClientState) {
		said++
		positions.Record(said, events.PositionCommitted{Directory: "d", Client: "west.n", State: state, Mark: events.Mark{Position: p}})
	}
	r.open(func(cfg *Config) {
		cfg.TrimBelow = func() events.Position { return positions.Needed("d", "east.n", allFollowers) }
	})
	follower(1, events.ClientConnected)
	r.run()
	r.begin()
	const messages = 230 // of 512 KiB
	marks := map[uint64]events.Mark{}
	for i := range uint64(messages) {
		r.put(r.batch(0, written(i, events.PayloadMax), written(i, events.PayloadMax)))
		marks[r.applier.LastSequence()] = r.mark
	}
	r.level("committed", committed)
	end := r.applier.LastSequence()
	if st := r.state(); st.First != 1 || st.Bytes < 100<<20 {
		t.Fatalf("the client that holds the log is not heeded: %+v", st)
	}
	half := marks[end/2]
	block, _, _ := r.log.FirstOfBlock(end / 2)
	follower(half.Position, events.ClientConnected)
	sitetest.Eventually(t, "trimmed", func() bool { return r.state().First > 1 })
	st := r.state()
	if st.First != block {
		t.Errorf("cut at message %d, and not at %d, where a block begins", st.First, block)
	}
	if cut := marks[st.First-1]; cut.Position > half.Position {
		t.Errorf("cut at %v, the client stands at %v", cut.Position, half.Position)
	}
	if held := marks[st.First-1]; half.Bytes-held.Bytes > bus.TrimSlack {
		t.Errorf("%d bytes are kept that nobody needs", half.Bytes-held.Bytes)
	}
	follower(half.Position, events.ClientDisconnected)
	sitetest.Eventually(t, "trimmed to the checkpoint", func() bool { return r.state().First > st.First })
	st = r.state()
	if slack := r.mark.Bytes - marks[st.First-1].Bytes; slack < bus.TrimSlack || st.Bytes > 2*bus.TrimSlack {
		t.Errorf("cut %d bytes behind the checkpoint; %d bytes are left", slack, st.Bytes)
	}
	// What is left is what a replay needs.
	if err := r.replayedFrom(end); err != nil {
		t.Error(err)
	}
}

func (r *rig) state() (st struct{ First, Last, Bytes uint64 }) {
	r.t.Helper()
	s, err := r.log.State(r.ctx())
	if err != nil {
		r.t.Fatal(err)
	}
	st.First, st.Last, st.Bytes = s.First, s.Last, s.Bytes
	return st
}

// replayedFrom demands that a copy which stands at the end finds itself in the log.
func (r *rig) replayedFrom(end uint64) error {
	r.t.Helper()
	got, err := Find(r.ctx(), r.log, r.mark)
	if err == nil && got != end+1 {
		r.t.Errorf("the end is found at %d of %d", got, end+1)
	}
	return err
}

// TestNothingToTrim: without Config.TrimBelow nothing is trimmed.
func TestNothingToTrim(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	if r.applier.trimmer.hasWork() {
		t.Error("somebody moved")
	}
	if err := r.applier.trimmer.trim(t.Context(), events.Mark{Bytes: 1 << 40}, trimStep); err != nil {
		t.Error(err)
	}
}

// mib appends n messages of 1 MiB or so, and returns where each ends, by its sequence.
func (r *rig) mib(n uint64) map[uint64]events.Mark {
	r.t.Helper()
	marks := map[uint64]events.Mark{}
	for i := range n {
		r.put(r.batch(0, written(i, events.PayloadMax), written(i, events.PayloadMax), written(i, events.PayloadMax)))
		marks[r.applier.LastSequence()] = r.mark
	}
	return marks
}

// A trim that dies after the purge, or before the steps that must follow it, is completed by the next. That leaves
// the slack, from which the store replays.
func TestTrimIsCutShort(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newRig(t)
	r.open(func(cfg *Config) { cfg.TrimBelow = func() events.Position { return Everything } })
	stop := r.run()
	r.begin()
	broken := errors.New("the process dies")
	r.syncer.trimmed.Store(&broken)
	r.mib(64)
	r.drain()
	if _, err := r.applier.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "purged", func() bool { return r.state().First > 1 })
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}
	first := r.state().First
	r.syncer.trimmed.Store(nil)
	r.open(func(cfg *Config) { cfg.TrimBelow = func() events.Position { return Everything } })
	for range 2 {
		if err := r.applier.trimmer.trim(r.ctx(), r.mark, trimStep); err != nil {
			t.Fatal(err)
		}
	}
	if left := r.state(); left.First < first || left.Bytes < bus.TrimSlack || left.Bytes > bus.TrimSlack+events.MessageBytesMax {
		t.Errorf("the same checkpoint trims up to %d, and then leaves %+v", first, left)
	}
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}
	if err := r.replayed(); err != nil {
		t.Error(err)
	}
}

// TestRegistrationAgainstTrim: while the log is trimmed repeatedly, a follower that is admitted at the commit position
// finds the following messages in the log, until it releases its pin.
func TestRegistrationAgainstTrim(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := newRig(t)
	positions := said()
	r.open(func(cfg *Config) {
		cfg.TrimBelow = func() events.Position { return positions.Needed("d", "o", allFollowers) }
	})
	r.run()
	r.begin()
	r.mib(48)
	r.drain()
	var seq atomic.Uint64
	say := func(f events.PositionCommitted) { f.Directory = "d"; positions.Record(seq.Add(1), f) }
	for round := range uint64(6) {
		trimmed := make(chan struct{})
		mark := r.applier.Marks().Committed
		go func() {
			defer close(trimmed)
			if _, err := r.applier.Commit(r.ctx()); err != nil { // and a trim
				t.Error(err)
			}
		}()
		err := r.applier.BetweenTrims(r.ctx(), func(begins events.Position) error {
			if begins > mark.Position {
				return ErrTrimmed
			}
			f := admitted("w", 0)
			f.Mark = mark
			say(f)
			return nil
		})
		<-trimmed
		r.mib(24) // all of it may go but for the follower
		r.drain()
		if _, err := r.applier.Commit(r.ctx()); err != nil {
			t.Fatal(err)
		}
		if err == nil {
			if _, err := Find(r.ctx(), r.log, mark); err != nil {
				t.Errorf("round %d: let in at %v: %v", round, mark.Position, err)
			}
			say(word("w", events.ClientRemoved, 0))
		} else if !errors.Is(err, ErrTrimmed) {
			t.Fatal(err)
		}
	}
	sitetest.Eventually(t, "trimmed", func() bool {
		begins, err := r.applier.LogStart(r.ctx())
		return err == nil && begins > events.At(0x1001, 1) && r.state().Bytes < 4*bus.TrimSlack
	})
	old := events.Position(1)
	err := r.applier.BetweenTrims(r.ctx(), func(begins events.Position) error {
		if begins <= old {
			t.Errorf("the log begins at %v", begins)
		}
		return errRefused
	})
	if !errors.Is(err, errRefused) {
		t.Error(err)
	}
}

var errRefused = errors.New("refused")

// Whatever is sought, what is left to search holds the last message before it, and few others where
// landmarks are remembered.
func TestLandmarksNarrowASearch(t *testing.T) {
	const apart, last = 4, 4 * (landmarksMax + 10) // messages
	var l landmarks
	for seq := uint64(1); seq <= last; seq++ {
		l.record(seq, events.Mark{Position: events.Position(seq), Bytes: seq * landmarkBytes / apart})
	}
	if len(l.all) != landmarksMax {
		t.Fatalf("%d are kept", len(l.all))
	}
	for _, c := range []struct{ first, end, sought, most uint64 }{
		{1, last + 1, 7, 11 * apart}, // forgotten
		{1, last + 1, 100, apart},
		{1, last + 1, 101, apart},
		{1, last + 1, last, apart},
		{1, 200, 199, apart}, // the log has lost its end
		{302, last + 1, 302, apart},
	} {
		first, end := l.narrow(c.first, c.end, func(_ uint64, m events.Mark) bool { return uint64(m.Position) <= c.sought })
		if first < c.first || end > c.end || first > c.sought || end <= c.sought || end-first > c.most {
			t.Errorf("%+v: from %d below %d", c, first, end)
		}
	}
}

// No caller asks for a checkpoint or a trim, and none comes by age. The limit is lowered while the applier runs, and its
// follower commits only after the checkpoint.
func TestASmallLogIsTrimmedBeforeItIsFull(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const limit = 64 << 20
	r := newRig(t)
	var follower atomic.Uint64
	r.open(func(cfg *Config) {
		cfg.CheckpointInterval, cfg.TrimBelow = time.Hour, func() events.Position { return events.Position(follower.Load()) }
		cfg.CheckpointBytes = 2 * idlePart * limit // nor because the log is idle
	})
	r.run()
	r.begin()
	if err := r.log.Limit(r.ctx(), limit); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		for end := r.mark.Bytes + limit/4 + 1<<20; r.mark.Bytes < end; {
			r.mib(1)
		}
		sitetest.Eventually(t, "a checkpoint", func() bool { return r.applier.Marks().Committed.Bytes+limit/4 > r.mark.Bytes })
	}
	if _, err := r.applier.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.mib(1) // the applier now waits for the next checkpoint
	r.level("applied", applied)
	changed := r.applier.Changed()
	follower.Store(uint64(r.mark.Position))
	sitetest.Eventually(t, "a trim that wakes the writers", func() bool { return wait.Fired(changed) && r.state().First > 1 })
}
