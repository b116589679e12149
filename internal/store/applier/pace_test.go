package applier

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
)

func TestWhatIsDue(t *testing.T) {
	const bound, part = 1600, 1600 / writebackPart
	for name, c := range map[string]struct {
		pace               pace
		committed, applied uint64 // bytes, and positions
		want               chore
	}{
		"keeping up":                  {pace{}, 0, bound - 1, noChore},
		"much":                        {pace{}, 0, bound, checkpointChore},
		"asked for":                   {pace{asked: true}, 0, 1, checkpointChore},
		"replayed a little":           {pace{replaying: true}, 0, part, noChore},
		"replayed some":               {pace{replaying: true}, 0, part + 1, writebackChore},
		"replayed much":               {pace{replaying: true}, 0, bound, checkpointChore},
		"some of a backlog":           {pace{backlogEnd: 5000}, 0, part + 1, writebackChore},
		"which was written back":      {pace{backlogEnd: 5000, writtenBack: 1}, 0, part + 1, noChore},
		"which was committed":         {pace{backlogEnd: 5000}, 1, part + 1, noChore},
		"much of a backlog":           {pace{backlogEnd: 5000, writtenBack: bound}, 0, bound, checkpointChore},
		"the rest of a backlog":       {pace{backlogEnd: 5000}, 4999, 5000, checkpointChore},
		"behind one that's committed": {pace{backlogEnd: 5000}, 5000, 5001 + part, noChore},
	} {
		at := func(n uint64) events.Mark { return events.Mark{Position: events.Position(n), Bytes: n} }
		if got := c.pace.next(Marks{Applied: at(c.applied), Committed: at(c.committed)}, bound); got != c.want {
			t.Errorf("%s: chore %d, not %d", name, got, c.want)
		}
	}
}

func TestWhatIsABacklog(t *testing.T) {
	const far = CheckpointBytes/backlogPart + 1
	for _, c := range []struct {
		ahead         uint64 // bytes
		held, backlog bool
	}{{far, false, true}, {far - 1, false, false}, {far, true, false}} {
		tail := &Applier{cfg: bounded, holding: holding{on: c.held}}
		tail.Expect(events.Mark{Position: 7, Bytes: c.ahead})
		if got := tail.pace.backlogEnd == 7; got != c.backlog {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

// What is applied while a checkpoint is taken is still beyond the bound. That is no reason for another.
func TestOneCheckpointForOneBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tail := &Applier{cfg: bounded, hurry: make(chan struct{}, 1)}
		tail.queue = []item{{message: &events.Batch{End: events.Mark{Bytes: CheckpointBytes + 1}}}}
		tail.applied(tail.queue)
		tail.marks.Committed.Bytes = CheckpointBytes
		began := time.Now()
		if err := tail.awaitCheckpointDue(t.Context()); err != nil || time.Since(began) < CheckpointAge {
			t.Errorf("another after %v: %v", time.Since(began), err)
		}
	})
}

// backlogRig has a tail that takes no checkpoint by age, and 12 messages for it that are not logged yet. They
// are too few for a checkpoint, half of them enough for a writeback, and the last one less than an idle tail commits.
func backlogRig(t *testing.T, rule func(vfs.Op) error) (r *rig, disk *vfs.Faulty, messages [][]byte) {
	t.Helper()
	r = newRig(t)
	disk = vfs.NewFaulty(vfs.OS(), rule)
	r.fs = disk
	r.open(func(cfg *Config) { cfg.CheckpointAge, cfg.CheckpointBytes = time.Hour, 1<<20 })
	messages = [][]byte{r.claim(1), r.batch(0, created())}
	for i := range uint64(10) {
		messages = append(messages, r.batch(0, written(i, 32<<10)))
	}
	return r, disk, messages
}

func TestABacklogIsWrittenBackWhileItComes(t *testing.T) {
	t.Parallel()
	r, disk, messages := backlogRig(t, func(vfs.Op) error { return nil })
	r.run()
	r.tail.Expect(r.mark)
	last := len(messages) - 1
	for _, m := range messages[:last] {
		r.put(m)
	}
	sitetest.Eventually(t, "a writeback", func() bool { return disk.Count(vfs.OpWriteback) > 0 })
	if err := r.tail.Drain(r.ctx()); err != nil {
		t.Fatal(err)
	}
	if _, err := r.tail.Commit(r.ctx()); err != nil {
		t.Fatal(err)
	}
	r.put(messages[last])
	r.level("committed", committed)
}

// A restart writes back before it has read the log to its end, and a failure of that ends the tail.
func TestAReplayIsWrittenBackWhileItGoesOn(t *testing.T) {
	t.Parallel()
	errDisk := errors.New("the disk has failed")
	r, disk, messages := backlogRig(t, vfs.FailNth(vfs.OpWriteback, 1, errDisk))
	for i, m := range messages {
		r.append(m, uint64(i))
	}
	stop := r.run()
	_ = r.tail.Salvage(r.ctx(), func(end events.Position) error { // it fails with the tail, or ends before that
		if end == r.mark.Position {
			sitetest.Eventually(t, "a writeback", func() bool { return disk.Count(vfs.OpWriteback) > 0 })
		}
		return nil
	})
	if err := stop(); !errors.Is(err, errDisk) || r.tail.Marks().Committed.Position != 0 {
		t.Errorf("%v, with %v committed", err, r.tail.Marks().Committed.Position)
	}
}
