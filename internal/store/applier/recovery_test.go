package applier

import (
	"testing"
	"time"

	"tidemark/events"
)

// crashed returns a rig whose store was killed after a checkpoint and a further write.
func crashed(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	r.noteSafe = true
	r.open(owner)
	stop := r.run()
	r.begin()
	r.put(r.batch(0, written(1, 4096)))
	r.level("applied", applied)
	if _, err := r.applier.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.put(r.batch(0, written(2, 4096)))
	r.level("applied", applied)
	r.killed(stop)
	return r
}

func TestRecoveryEndsWithTheReplay(t *testing.T) {
	t.Parallel()
	r := crashed(t)
	r.open(owner)
	if err := r.applier.Replay(r.ctx()); err != nil || !r.store.Recovering() {
		t.Fatalf("the messages are only queued, and the store does not recover: %v", err)
	}
	stop := r.run()
	if err := r.applier.AwaitReplayed(r.ctx()); err != nil || r.store.Recovering() {
		t.Fatalf("it still recovers: %v", err)
	}
	_ = stop()
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}
	r.append(r.batch(0, written(3, 100)), r.applier.LastSequence())
	if r.open(owner); r.store.Recovering() {
		t.Error("it recovers after a clean end")
	}
}

func TestRecoveryOutlastsAnIncompleteReplay(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]bool{"stopped early": false, "messages are lost": true} {
		r := crashed(t)
		r.open(func(cfg *Config) {
			if lost {
				_ = cfg.Store.Markers().RecordSafe(events.Mark{Position: r.mark.Position + 1}, 99)
			}
		})
		r.run()
		err := r.applier.Salvage(r.ctx(), func(events.Position) error {
			if lost {
				return nil
			}
			return ErrInapplicable
		})
		if drained := r.applier.Drain(r.ctx()); (err == nil) != lost || drained != nil || !r.store.Recovering() {
			t.Errorf("%s: recovering is %v: %v, %v", name, r.store.Recovering(), err, drained)
		}
	}
}

func TestRecoveryEndsIfAServerReportsLessThanTheCheckpoint(t *testing.T) {
	t.Parallel()
	r := crashed(t)
	r.open(func(cfg *Config) {
		if err := cfg.Store.ContinueIn(99); err != nil {
			t.Fatal(err)
		}
	})
	if err := r.applier.Salvage(r.ctx(), func(events.Position) error { return nil }); err != nil || r.store.Recovering() {
		t.Errorf("recovering is %v: %v", r.store.Recovering(), err)
	}
}

func TestRecoveryDoesNotWaitForDelayedMessages(t *testing.T) {
	t.Parallel()
	r, s := newRig(t), delayed(time.Hour)
	stop := r.start(s)
	r.beginHeld()
	if _, err := r.applier.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.age = 2 * time.Hour
	r.put(r.batch(0, written(1, 4096)))
	r.level("applied", applied)
	r.age = 0
	r.put(r.batch(0, written(2, 4096)))
	r.level("safe", safe)
	r.killed(stop)
	r.open(s.configure)
	was := r.store.Recovering()
	r.run()
	if r.replayAll(); !was || r.store.Recovering() || r.applier.Marks().Applied.Same(r.mark) {
		t.Errorf("recovering was %v and is %v at %v", was, r.store.Recovering(), r.applier.Marks().Applied.Position)
	}
}

func TestLossyLogLeavesBlocksUnproven(t *testing.T) {
	t.Parallel()
	for lossy, want := range map[bool]uint64{false: 0, true: 4096} {
		r := crashed(t)
		r.open(func(cfg *Config) { cfg.Lossy = lossy })
		if got := r.store.Integrity().Totals().UnprovenBytes; got != want {
			t.Errorf("lossy %v: %d bytes are unproven, not %d", lossy, got, want)
		}
	}
}
