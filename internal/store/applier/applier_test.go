package applier

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"pgregory.net/rapid"

	"tidemark/events"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/store"
)

// The store has a message before the applier advances its mark, and a checkpoint can end in between.
func TestCheckpointNeverOvertakesTheAppliedMark(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(func(cfg *Config) {
		owner(cfg)
		cfg.OnApplied = func(m events.JournalMessage) {
			r.applier.CheckStore() // requests a checkpoint even before the first message is done
			err := r.applier.wait(r.ctx(), func() bool { return r.applier.marks.Committed.Position >= m.Ends().Position })
			if marks := r.applier.Marks(); err != nil || marks.Applied.Position < marks.Committed.Position {
				t.Errorf("%v is committed, but only %v is applied (%v)", marks.Committed.Position, marks.Applied.Position, err)
			}
		}
	})
	r.run()
	r.begin()
	if err := r.applier.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
}

// TestStations carries many messages through and looks on at each step: applied only
// what is safe here, in order, each once; committed only what is applied; announced only
// what is committed.
func TestStations(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	var next uint64 // sequence of the next message to be applied
	var announced atomic.Uint64
	r.open(func(cfg *Config) {
		eagerOwner(cfg)
		cfg.OnApplied = func(m events.JournalMessage) {
			next++
			if safe := r.syncer.safe.Load(); next > safe {
				t.Errorf("message %d is applied while the log is safe up to %d", next, safe)
			}
			if got := r.store.Applied(); got.Position < m.Ends().Position {
				t.Errorf("message %d ends at %v, the replica at %v", next, m.Ends().Position, got.Position)
			}
		}
		cfg.OnCommit = func(_ context.Context, mark events.Mark) error {
			if got, _ := r.store.Committed(); got != mark {
				t.Errorf("%v is announced, %v is committed", mark.Position, got.Position)
			}
			announced.Store(uint64(mark.Position))
			return nil
		}
	})
	stop := r.run()
	r.begin()
	for i := range uint64(300) {
		r.put(r.batch(0, written(i, 1000)))
		if i%50 == 0 {
			r.put(r.claim(1))
			if err := r.applier.Sync(r.ctx()); err != nil {
				t.Fatal(err)
			}
		}
		if m := r.applier.Marks(); m.Logged.Position < m.Safe.Position || m.Safe.Position < m.Applied.Position || m.Applied.Position < m.Committed.Position {
			t.Fatalf("the stations are out of order: %+v", m)
		}
	}
	if err := r.applier.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
	if got := r.applier.Marks().Applied; got != r.mark {
		t.Errorf("drained to %v of %v", got, r.mark)
	}
	r.level("committed", committed)
	sitetest.Eventually(t, "announced", func() bool { return events.Position(announced.Load()) == r.mark.Position })
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
	if next != r.applier.LastSequence() {
		t.Errorf("%d of %d messages were applied", next, r.applier.LastSequence())
	}
}

// TestHeldSync: while the log cannot be synced, writes are logged and readable and
// nothing more; then everything moves on.
func TestHeldSync(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(func(cfg *Config) { cfg.Stage = true })
	r.run()
	r.begin()
	if err := r.applier.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.syncer.gate.Lock()
	before := r.applier.Marks()
	r.put(r.batch(0, written(3, 100)))
	calls := r.syncer.calls.Load()
	done := make(chan error, 1)
	r.applier.WhenSafe(func(err error) { done <- err })
	sitetest.Eventually(t, "a sync", func() bool { return r.syncer.calls.Load() > calls })
	got := r.applier.Marks()
	if got.Logged != r.mark || got.Safe != before.Safe || got.Applied != before.Applied || r.store.Applied() != before.Applied {
		t.Errorf("moved without a sync: %+v", got)
	}
	buf := make([]byte, 1)
	img, _ := r.store.Image(1)
	if _, err := img.ReadAt(buf, 3*objectSize); err != nil || buf[0] != 3 {
		t.Errorf("the logged write reads as %d, %v", buf[0], err)
	}
	select {
	case err := <-done:
		t.Errorf("told to be safe: %v", err)
	default:
	}
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.applier.Sync(impatient); !errors.Is(err, context.Canceled) {
		t.Errorf("sync: %v", err)
	}
	r.syncer.gate.Unlock()
	if err := <-done; err != nil {
		t.Error(err)
	}
	r.level("applied", applied)
}

// TestUnflushed: a message soon becomes safe without a flush.
func TestUnflushed(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(eagerOwner)
	r.run()
	r.begin()
	r.level("safe", safe)
	r.level("applied", applied)
	r.level("committed", committed)
}

// TestFailures: a failed step ends the applier with its error, which every present and future waiter gets.
func TestFailures(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	broken := errors.New("broken disk")
	cases := []struct {
		name string
		wrap func(*rig)
		hurt func(*rig)
	}{
		{"sync", func(*rig) {}, func(r *rig) { r.syncer.fail(broken) }},
		{"apply", failing(vfstest.OpWrite, broken), func(*rig) {}},
		{"checkpoint", failing(vfstest.OpSync, broken), func(*rig) {}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t)
			c.wrap(r)
			r.open(owner)
			ended := make(chan error, 1)
			go func() { ended <- r.applier.Run(t.Context()) }()
			r.begin()
			if err := r.applier.Drain(r.ctx()); err != nil {
				t.Fatal(err)
			}
			if err := r.applier.Reserve(r.ctx(), UnappliedBytesMax-1); err != nil {
				t.Fatal(err)
			}
			waiting := make(chan error, 1)
			go func() { waiting <- r.applier.Reserve(r.ctx(), UnappliedBytesMax) }()
			c.hurt(r)
			msg := r.batch(0, written(1, 10))
			seq := r.append(msg, r.applier.LastSequence())
			m, err := events.DecodeJournal(msg)
			if err != nil {
				t.Fatal(err)
			}
			r.applier.Logged(m, seq, len(msg))
			if err := <-ended; !errors.Is(err, broken) {
				t.Errorf("ended with %v", err)
			}
			if err := <-waiting; !errors.Is(err, broken) {
				t.Errorf("room: %v", err)
			}
			for what, call := range map[string]func(context.Context) error{
				"room":  func(ctx context.Context) error { return r.applier.Reserve(ctx, 1) },
				"drain": r.applier.Drain,
			} {
				if err := call(r.ctx()); !errors.Is(err, broken) {
					t.Errorf("%s afterwards: %v", what, err)
				}
			}
			// What was made safe before stays safe.
			if err := r.applier.Sync(r.ctx()); errors.Is(err, broken) != (c.name == "sync") {
				t.Errorf("sync afterwards: %v", err)
			}
		})
	}
}

// failing lets the first operation of a kind on a layer's file fail, and all after it.
func failing(kind vfstest.OpKind, err error) func(*rig) {
	return func(r *rig) {
		r.fs = vfstest.NewFaulty(r.fs, func(op vfstest.Op) error {
			if op.Kind == kind {
				return err
			}
			return nil
		})
	}
}

// TestWaitersAreNotForgotten: callers that wait for a sync get an error when the applier ends.
func TestWaitersAreNotForgotten(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	stop := r.run()
	r.syncer.gate.Lock()
	calls := r.syncer.calls.Load()
	r.begin()
	told := make(chan error, 3)
	for range 3 {
		r.applier.WhenSafe(func(err error) { told <- err })
	}
	sitetest.Eventually(t, "a sync", func() bool { return r.syncer.calls.Load() > calls })
	ended := make(chan error, 1)
	go func() { ended <- stop() }()
	r.syncer.gate.Unlock()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
	for range 3 {
		<-told // safe, or canceled: either is true here
	}
	r.applier.WhenSafe(func(err error) { told <- err })
	<-told
	select {
	case <-r.applier.Changed():
		t.Error("changed after the end")
	default:
	}
}

// The callback of a flush refers to its NBD session, whose buffers an idle directory must not keep.
func TestAnsweredWaiterIsReleased(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	r.run()
	r.syncer.gate.Lock()
	r.begin()
	session := new([1 << 10]byte)
	held := weak.Make(session)
	r.applier.WhenSafe(func(error) { runtime.KeepAlive(session) })
	r.syncer.gate.Unlock()
	sitetest.Eventually(t, "the session is collected", func() bool {
		runtime.GC()
		return held.Value() == nil
	})
}

// TestFailureAtTheEnd: a message that the store refuses is reported also when the
// applier is told to end at the same time.
func TestFailureAtTheEnd(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	for _, msg := range [][]byte{r.claim(1), r.claim(1)} {
		r.append(msg, r.applier.LastSequence())
		m, err := events.DecodeJournal(msg)
		if err != nil {
			t.Fatal(err)
		}
		r.applier.Logged(m, r.applier.LastSequence()+1, len(msg))
	}
	r.applier.queue[0].message = r.applier.queue[1].message // the first one is missing
	r.applier.becameSafe(r.mark, 2)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.applier.Run(ended); !errors.Is(err, store.ErrGap) {
		t.Errorf("ended with %v", err)
	}
}

// TestCheckpointAtTheEnd: what is applied when the applier is told to end is committed.
func TestCheckpointAtTheEnd(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	stop := r.run()
	r.begin()
	if err := r.applier.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
	if got, seq := r.store.Committed(); got != r.mark || seq != 2 {
		t.Errorf("committed %v at the end, applied %v", got, r.mark)
	}
}

// TestRebase: a rebased applier requests no sync of messages that it does not have.
func TestRebase(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	stop := r.run()
	r.begin()
	if err := r.applier.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	r.applier.lastSeq, r.applier.safeSeq, r.applier.wantedSeq = 90, 90, 90 // of another journal
	r.applier.Rebase()
	if t2 := r.applier; t2.wantedSeq > t2.safeSeq || t2.LastSequence() != 2 || t2.Marks().Safe != r.mark {
		t.Errorf("wanted %d, safe %d, %+v", t2.wantedSeq, t2.safeSeq, t2.Marks())
	}
}

// TestRoomReturned: releasing a reservation of any size wakes the waiting callers.
func TestRoomReturned(t *testing.T) {
	tail := &Applier{syncWanted: make(chan struct{}, 1)}
	const part = UnappliedBytesMax * 5 / 8
	if err := tail.Reserve(t.Context(), part); err != nil {
		t.Fatal(err)
	}
	got := make(chan error, 1)
	waits := tail.Changed()
	go func() { got <- tail.Reserve(t.Context(), part) }()
	<-tail.syncWanted // it waits
	tail.Release(part)
	<-waits
	select {
	case err := <-got:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(sitetest.WaitTimeout):
		t.Fatal("nobody was woken")
	}
}

// TestRoom: many writers, one applier; the bound holds at every moment, all get through.
func TestRoom(t *testing.T) {
	seeded.Check(t, func(rt *rapid.T) {
		tail := &Applier{cfg: bounded, syncWanted: make(chan struct{}, 1), applyReady: make(chan struct{}, 1), checkpointDue: make(chan struct{}, 1), taskDue: make(chan struct{}, 1)}
		writers, each := rapid.IntRange(1, 8).Draw(rt, "writers"), rapid.IntRange(1, 20).Draw(rt, "each")
		crowd := &crowd{
			tail: tail, each: each, seed: rapid.Uint64().Draw(rt, "seed"),
			largest: rapid.SampledFrom([]int{1 << 20, 30 << 20, UnappliedBytesMax, 2 * UnappliedBytesMax}).Draw(rt, "largest"),
		}
		ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
		defer cancel()
		var all sync.WaitGroup
		for w := range writers {
			all.Go(func() { crowd.write(ctx, rt, uint64(w)) })
		}
		ended := make(chan struct{})
		go func() { all.Wait(); close(ended) }()
		crowd.apply(ended)
		if tail.unapplied != 0 || tail.reserved != 0 || crowd.outstanding.Load() != 0 {
			rt.Fatalf("%d bytes unapplied, %d promised at the end", tail.unapplied, tail.reserved)
		}
	})
}

// crowd is writers that want room.
type crowd struct {
	tail          *Applier
	each, largest int
	seed          uint64
	logging       sync.Mutex
	outstanding   atomic.Int64 // bytes promised, and neither applied nor given up
}

func (c *crowd) write(ctx context.Context, t *rapid.T, w uint64) {
	rng := rand.New(rand.NewPCG(c.seed, w))
	for range c.each {
		n := 1 + rng.IntN(c.largest)
		if err := c.tail.Reserve(ctx, n); err != nil {
			t.Errorf("room for %d: %v", n, err)
			return
		}
		if used := c.outstanding.Add(int64(n)); used > max(UnappliedBytesMax, int64(n)) && c.largest <= UnappliedBytesMax {
			t.Errorf("%d bytes are under way", used)
		}
		if rng.IntN(4) == 0 { // it is given up
			c.outstanding.Add(-int64(n))
		} else {
			c.logging.Lock()
			c.tail.Logged(&events.TagClaimed{}, c.tail.LastSequence()+1, n)
			c.logging.Unlock()
		}
		c.tail.Release(n)
	}
}

// apply syncs and applies like the loops do, until ended.
func (c *crowd) apply(ended <-chan struct{}) {
	t := c.tail
	for last := false; ; {
		t.mu.Lock()
		logged, seq := t.marks.Logged, t.lastSeq
		t.mu.Unlock()
		t.becameSafe(logged, seq)
		for next, _ := t.applicable(); len(next) > 0; next, _ = t.applicable() {
			for _, it := range next {
				c.outstanding.Add(-int64(it.bytes))
			}
			t.finishApplied(next)
		}
		if last {
			return
		}
		select {
		case <-ended:
			last = true
		case <-t.syncWanted:
		}
	}
}

// eagerOwner is [owner] for a test that waits for a checkpoint.
func eagerOwner(cfg *Config) {
	owner(cfg)
	cfg.CheckpointInterval = 100 * time.Millisecond
}

// TestFencedTailEnds: an applier whose commit position the log refuses, because another node may
// hold the directory, ends by itself with that.
func TestFencedTailEnds(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.history(5)
	r.open(func(cfg *Config) {
		owner(cfg)
		cfg.OnCommit = func(context.Context, events.Mark) error { return fmt.Errorf("announce: %w", ErrFenced) }
	})
	ctx, cancel := context.WithCancel(r.ctx())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- r.applier.Run(ctx) }()
	_ = r.applier.Replay(ctx) // the end of the applier may cut it short
	r.applier.RequestCheckpoint()
	select {
	case err := <-ended:
		if !errors.Is(err, ErrFenced) {
			t.Errorf("the tail ended with %v", err)
		}
	case <-time.After(sitetest.WaitTimeout):
		t.Fatal("the tail goes on")
	}
}

func TestPulse(t *testing.T) {
	at := func(due, applied, committed uint32) Progress {
		return Progress{events.At(1, due), events.At(1, applied), events.At(1, committed), applied < due}
	}
	for name, c := range map[string]struct {
		signs  func(look uint32) Progress
		faulty uint32 // from which look on; 0: never
	}{
		"idle":              {func(uint32) Progress { return at(5, 5, 5) }, 0},
		"always behind":     {func(n uint32) Progress { return at(n+9, n+6, n) }, 0},
		"within a run":      {func(uint32) Progress { s := at(9, 5, 5); s.Busy = false; return s }, 0},
		"applying stands":   {func(n uint32) Progress { return at(5+n, 5, 5) }, 1 + applyPollsMax},
		"applying crawls":   {func(n uint32) Progress { return at(1000, n, n) }, 1 + applyPollsMax},
		"checkpoints stand": {func(n uint32) Progress { return at(5+n, 5+n, 5) }, 1 + checkpointPollsMax},
	} {
		var p StallDetector
		var got uint32
		for look := uint32(1); look < 100 && got == 0; look++ {
			if p.Check(c.signs(look)) != nil {
				got = look
			}
		}
		if got != c.faulty {
			t.Errorf("%s: faulty from look %d on, want %d", name, got, c.faulty)
		}
	}
}
