package applier

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// replayed opens the store again, replays and drains.
func (r *rig) replayed() error {
	r.t.Helper()
	r.open(owner)
	stop := r.run()
	err := r.applier.Replay(r.ctx())
	if err == nil {
		err = r.applier.Drain(r.ctx())
	}
	if runErr := stop(); err == nil && !errors.Is(runErr, context.Canceled) {
		err = runErr
	}
	if closeErr := r.store.Close(); closeErr != nil {
		r.t.Error(closeErr)
	}
	return err
}

// history appends a tag, an image and n writes to the log alone.
func (r *rig) history(n uint64) {
	r.t.Helper()
	last := r.append(r.claim(1), 0)
	last = r.append(r.batch(0, created()), last)
	for i := range n {
		last = r.append(r.batch(0, written(i, 100)), last)
	}
}

// Everything after the position is replayed: nothing if there is nothing, and all if there is no position yet. A gap is
// never skipped.
func TestReplay(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.history(20)
	if err := r.replayed(); err != nil {
		t.Fatal(err)
	}
	if got, seq := r.store.Committed(); got != r.mark || seq != 22 {
		t.Errorf("committed %v at message %d", got, seq)
	}
	// From the checkpoint: what lies before may be gone, also the checkpoint's own message.
	last := uint64(22)
	for i := range uint64(5) {
		last = r.append(r.batch(0, written(i, 100)), last)
	}
	if err := r.log.Trim(r.ctx(), 23); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second time there is nothing to replay
		if err := r.replayed(); err != nil {
			t.Fatal(err)
		}
		if got, seq := r.store.Committed(); got != r.mark || seq != last {
			t.Errorf("committed %v at message %d", got, seq)
		}
	}
	// What is needed is gone.
	last = r.append(r.batch(0, written(1, 1)), last)
	last = r.append(r.batch(0, written(1, 1)), last)
	if err := r.log.Trim(r.ctx(), last); err != nil {
		t.Fatal(err)
	}
	if err := r.replayed(); !errors.Is(err, bus.ErrGap) {
		t.Errorf("replay over a gap: %v", err)
	}
}

func TestReplayOfAnEmptyLog(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	if err := r.replayed(); err != nil {
		t.Fatal(err)
	}
}

// TestLostTail restores an older copy of the log's files under a store that has come
// further.
func TestLostTail(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		more uint64 // messages that are appended to the restored log
		want error
	}{
		{"ends before the checkpoint", 0, ErrLostTail},
		{"went on up to the checkpoint", 3, ErrDiverged},
		{"went on past the checkpoint", 5, ErrDiverged},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, old := t.TempDir(), t.TempDir()
			site := sitetest.StartIn(t, "east", dir)
			r := newRigOn(t, site, "JOURNAL_tail")
			r.history(5)
			site.Bus.Close()
			site.Server.Stop()
			copyTree(t, old+"/nats", dir+"/nats")
			r = again(t, r, sitetest.StartIn(t, "east", dir))
			mark, versions := r.mark, cloneVersions(r.versions)
			last := uint64(7)
			for i := range uint64(3) {
				last = r.append(r.batch(0, written(i, 10)), last)
			}
			if err := r.replayed(); err != nil {
				t.Fatal(err)
			}
			r = again(t, r, sitetest.StartIn(t, "east", old))
			r.mark, r.versions = mark, versions
			last = 7
			for i := range c.more {
				last = r.append(r.batch(0, written(i, 20)), last)
			}
			if err := r.replayed(); !errors.Is(err, c.want) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func cloneVersions(v map[uint64]events.Position) map[uint64]events.Position {
	out := map[uint64]events.Position{}
	for k, p := range v {
		out[k] = p
	}
	return out
}

// again is a rig with its store and history at another site.
func again(t *testing.T, r *rig, site *sitetest.Site) *rig {
	t.Helper()
	n := newRigOn(t, site, r.log.Name())
	n.dir, n.mark, n.versions = r.dir, r.mark, r.versions
	return n
}

// TestReplayRefusesStrangers: a message that does not continue the one before, or is none, is not
// handed to the store. A wrong sequence, a hole, a tag that does not begin at its beginning, a
// duplicate and damage are each refused, not passed over.
func TestReplayRefusesStrangers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, c := range []struct {
		name string
		msg  func(r *rig) []byte
		want error
	}{
		{"another chain", func(r *rig) []byte { r.mark.Chain++; return r.batch(0, written(1, 1)) }, ErrDiverged},
		{"a missing entry", func(r *rig) []byte { r.mark.Position++; return r.batch(0, written(1, 1)) }, ErrDiverged},
		{"the last message again", func(r *rig) []byte { return r.last }, ErrDiverged},
		{"a tag without its claim", func(r *rig) []byte {
			r.mark.Position = events.At(r.mark.Position.Tag()+1<<12, 0)
			return r.batch(0, written(1, 1))
		}, ErrDiverged},
		{"a tag that begins late", func(r *rig) []byte { r.claim(1); r.mark.Position++; return r.batch(0, written(1, 1)) }, ErrDiverged},
		{"a tag of another history", func(r *rig) []byte { r.mark.Chain++; return r.claim(2) }, ErrDiverged},
		{"garbage", func(*rig) []byte { return []byte("garbage") }, events.ErrCorrupt},
		{"a newer format", func(*rig) []byte { return append([]byte{0x93, 2, 0xa5}, "batch123456789"...) }, events.ErrFormat},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t)
			r.history(3)
			good := r.mark
			r.append(c.msg(r), 5)
			if err := r.replayed(); !errors.Is(err, c.want) {
				t.Errorf("got %v", err)
			}
			if got, _ := r.store.Committed(); got.Position > good.Position {
				t.Errorf("applied up to %v", got.Position)
			}
		})
	}
}

// The entries of several tags are replayed in their order; a newer tag ends the one before
// wherever that stands.
func TestReplayOfSeveralTags(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.history(3)
	last := uint64(5)
	for site := range uint16(3) {
		last = r.append(r.claim(site+1), last)
		last = r.append(r.batch(0, written(uint64(site), 10), written(9, 10)), last)
		last = r.append(r.claim(site+1), last) // a tag without entries
	}
	if err := r.replayed(); err != nil {
		t.Fatal(err)
	}
	if got, seq := r.store.Committed(); got != r.mark || seq != last || len(r.store.Tags()) != 7 {
		t.Errorf("committed %v at message %d, %d tags", got.Position, seq, len(r.store.Tags()))
	}
}

// TestFind looks for the continuation of histories that stand at different points.
func TestFind(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	marks := []events.Mark{{}} // before each message
	last := uint64(0)
	put := func(msg []byte) {
		last = r.append(msg, last)
		marks = append(marks, r.mark)
	}
	put(r.claim(1))
	put(r.batch(0, created(), written(0, 1), written(1, 1)))
	for i := range uint64(10) {
		put(r.batch(0, written(i, 10), written(i, 10)))
		if i%4 == 3 {
			put(r.claim(1))
		}
	}
	ahead, forked := r.mark, r.mark
	ahead.Position++
	forked.Chain++
	inside := marks[2]
	inside.Position--
	old := marks[3]
	old.Chain++
	cases := []struct {
		name string
		mark events.Mark
		want uint64
		err  error
	}{
		{"equal", r.mark, last + 1, nil},
		{"new", events.Mark{}, 1, nil},
		{"ahead", ahead, last + 1, ErrDiverged},
		{"diverged at the end", forked, last + 1, ErrDiverged},
		{"diverged before", old, 4, ErrDiverged},
		{"inside of a message", inside, 2, ErrDiverged},
		{"far ahead", events.Mark{Position: Everything}, last + 1, ErrDiverged},
	}
	for i, m := range marks {
		cases = append(cases, struct {
			name string
			mark events.Mark
			want uint64
			err  error
		}{fmt.Sprint("behind, at message ", i), m, uint64(i) + 1, nil})
	}
	for _, c := range cases {
		if got, err := Find(r.ctx(), r.log, c.mark); got != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
			t.Errorf("%s: %d, %v", c.name, got, err)
		}
	}
	if err := r.log.Trim(r.ctx(), 5); err != nil {
		t.Fatal(err)
	}
	stranger := marks[4]
	stranger.Chain++
	for _, c := range []struct {
		name string
		mark events.Mark
		want uint64
		err  error
	}{
		{"equal", r.mark, last + 1, nil},
		{"just before the first", marks[4], 5, nil},
		{"there, with another history", stranger, 5, ErrDiverged},
		{"trimmed", marks[3], 5, ErrTrimmed},
		{"new", events.Mark{}, 5, ErrTrimmed},
	} {
		if got, err := Find(r.ctx(), r.log, c.mark); got != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
			t.Errorf("trimmed log: %s: %d, %v", c.name, got, err)
		}
	}
}

// TestFindInAPromotedLog: the log of a follower that was promoted begins where its own
// copy stood, with a tag that names its predecessor.
func TestFindInAPromotedLog(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	if got, err := Find(r.ctx(), r.log, events.Mark{Position: 77}); got != 1 || err != nil {
		t.Errorf("empty log: %d, %v", got, err)
	}
	east := events.Mark{Position: events.At(0x1001, 500), Chain: 7, Entries: 500, Bytes: 9000}
	r.mark = east
	r.append(r.claim(2), 0)
	r.append(r.batch(0, created()), 1)
	other, earlier, ahead := east, east, east
	other.Chain++
	earlier.Position--
	ahead.Position++
	for _, c := range []struct {
		name string
		mark events.Mark
		want uint64
		err  error
	}{
		{"the predecessor", east, 1, nil},
		{"the predecessor with another chain", other, 1, ErrDiverged},
		{"behind", earlier, 1, ErrTrimmed},
		{"what the new owner never saw", ahead, 1, ErrDiverged},
		{"equal", r.mark, 3, nil},
	} {
		if got, err := Find(r.ctx(), r.log, c.mark); got != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
			t.Errorf("%s: %d, %v", c.name, got, err)
		}
	}
}

// A log that was put back to an older state is noticed even where it still holds all that was
// checkpointed: the store has noted how far it was safe.
func TestLogOlderThanWhatWasSafe(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.noteSafe = true
	r.history(5)
	if err := r.replayed(); err != nil {
		t.Fatal(err)
	}
	r.open(owner)
	if err := r.store.Markers().RecordSafe(events.Mark{Position: r.mark.Position + 1, Chain: 7}, 8); err != nil {
		t.Fatal(err)
	}
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}
	if err := r.replayed(); !errors.Is(err, ErrLostTail) {
		t.Fatalf("replay of a log that ends one message too early: %v", err)
	}
	r.append(r.batch(0, written(1, 1)), 7)
	if err := r.replayed(); err != nil {
		t.Fatalf("replay of a log that reaches what was noted: %v", err)
	}
	if noted, seq := r.store.Markers().RecordedSafe(); !noted.Same(r.mark) || seq != 8 {
		t.Errorf("noted %v at message %d, safe is %v at message 8", noted, seq, r.mark)
	}
}

// bounded is a configuration with the usual bounds of checkpoints.
var bounded = Config{Log: new(bus.Log), CheckpointInterval: CheckpointInterval, CheckpointBytes: CheckpointBytes}

// What nothing follows is checkpointed at once, if it is much.
func TestIdleCheckpoint(t *testing.T) {
	const much = CheckpointBytes / idlePart
	for _, c := range []struct {
		name            string
		applied, logged uint64 // bytes
		sooner          bool
	}{
		{"much and nothing behind it", much, much, true},
		{"little", much - 1, much - 1, false},
		{"more to come", much, much + 1, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			tail := &Applier{cfg: bounded, taskDue: make(chan struct{}, 1)}
			tail.marks.Applied.Bytes, tail.marks.Logged.Bytes = c.applied, c.logged
			began := time.Now()
			if err := tail.awaitCheckpointDue(t.Context()); err != nil {
				t.Fatal(err)
			}
			if sooner := time.Since(began) < CheckpointInterval; sooner != c.sooner {
				t.Errorf("%s: a checkpoint after %v", c.name, time.Since(began))
			}
		})
	}
}

// A restart that replays takes no checkpoint because of age, and one soon after.
func TestNoCheckpointByAgeWhileReplaying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tail := &Applier{cfg: bounded, taskDue: make(chan struct{}, 1)}
		tail.setReplaying(true)
		due := make(chan error, 1)
		go func() { due <- tail.awaitCheckpointDue(t.Context()) }()
		time.Sleep(10 * CheckpointInterval)
		synctest.Wait()
		select {
		case err := <-due:
			t.Fatalf("while replaying: %v", err)
		default:
		}
		tail.setReplaying(false)
		replayed := time.Now()
		if err := <-due; err != nil || time.Since(replayed) > CheckpointInterval {
			t.Errorf("%v after %v", err, time.Since(replayed))
		}
	})
}

// How much may be applied without a checkpoint is bounded while a restart replays, too.
func TestCheckpointBounds(t *testing.T) {
	for _, c := range []struct {
		replaying bool
		bytes     uint64
		hurry     bool
	}{
		{false, CheckpointBytes - 1, false},
		{false, CheckpointBytes, true},
		{true, CheckpointBytes - 1, false},
		{true, CheckpointBytes, true},
	} {
		tail := &Applier{cfg: bounded, pacer: pacer{replaying: c.replaying}, taskDue: make(chan struct{}, 1), checkpointDue: make(chan struct{}, 1)}
		it := item{message: &events.Batch{End: events.Mark{Bytes: c.bytes}}}
		tail.queue = []item{it}
		tail.finishApplied([]item{it})
		if got := len(tail.taskDue) == 1 && tail.takeTask() == checkpointTask; got != c.hurry {
			t.Errorf("replaying %v, %d bytes: hurry is %v", c.replaying, c.bytes, got)
		}
	}
}

// Replayed messages are readable once they are applied, and all of them after Drain. Messages logged afterwards are
// readable at once, as usual.
func TestReplayStagesNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.history(0)
	if err := r.replayed(); err != nil {
		t.Fatal(err)
	}
	r.append(r.batch(0, written(3, 100)), 2)
	r.open(func(cfg *Config) { cfg.Stage = true })
	r.syncer.gate.Lock()
	r.run()
	if err := r.applier.Replay(r.ctx()); err != nil {
		t.Fatal(err)
	}
	if got := r.reads(3); got != 0 {
		t.Errorf("what is replayed and not applied reads as %d", got)
	}
	r.put(r.batch(0, written(4, 100)))
	if got := r.reads(4); got != 4 {
		t.Errorf("what is logged behind it reads as %d", got)
	}
	r.syncer.gate.Unlock()
	r.drain()
	if got := r.reads(3); got != 3 {
		t.Errorf("what was replayed reads as %d", got)
	}
}
