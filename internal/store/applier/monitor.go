package applier

import (
	"fmt"

	"tidemark/events"
)

// Monitor observes an applier's health. It never waits for the disk, which may hang.
type Monitor struct{ Applier *Applier }

// Progress is a sample of an applier's progress.
type Signs struct {
	Due, Applied, Committed events.Position // Due is the last position that is logged and not delayed
	// Busy is set if messages wait for the disk, to be synced or applied. An incomplete run at the log's end does not
	// count.
	Busy bool
}

// Progress returns the current progress. It never waits for the disk, which may hang.
func (m Monitor) Signs() Signs {
	t := m.Applier
	next, _ := t.applicable()
	t.mu.Lock()
	defer t.mu.Unlock()
	s := Signs{Due: t.marks.Applied.Position, Applied: t.marks.Applied.Position, Committed: t.marks.Committed.Position}
	if n := len(t.queue); n > 0 {
		s.Due = t.queue[n-1].message.Ends().Position
	}
	s.Busy = len(next) > 0 || t.marks.Safe.Position < s.Due
	return s
}

// Abandon fails all present and future waiters with err. It never waits for the disk.
func (m Monitor) Abandon(err error) { m.Applier.fail(err) }

// Stall limits, in polls, which are a second or two apart. Polls are counted instead of timed, so that a paused process
// is not mistaken for a slow disk.
const (
	applyLooks      = 10 // until due messages must be applied
	checkpointLooks = 60 // until applied messages must be in a checkpoint, on top of the checkpoint interval
)

// StallDetector detects from successive samples that a disk does not keep up.
type Pulse struct {
	CheckpointAge        int // the checkpoint interval, in polls
	applying, committing chase
}

// lagCounter counts the polls for which one mark has not reached an earlier position of another.
type chase struct {
	target events.Position
	looks  int
}

func (c *chase) look(follower, leader events.Position, runs bool) int {
	if c.looks++; follower >= c.target || !runs {
		c.target, c.looks = leader, 0
	}
	return c.looks
}

// Check takes the next sample, and returns an error if the disk does not keep up.
func (p *Pulse) Take(s Signs) error {
	applying := p.applying.look(s.Applied, s.Due, s.Busy)
	committing := p.committing.look(s.Committed, s.Applied, true)
	switch {
	case applying >= applyLooks:
		return fmt.Errorf("its disk is too slow or hangs: entry %v is still not applied", p.applying.target)
	case committing >= checkpointLooks+p.CheckpointAge:
		return fmt.Errorf("its disk is too slow or hangs: entry %v is still in no checkpoint", p.committing.target)
	}
	return nil
}
