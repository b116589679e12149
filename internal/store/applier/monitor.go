package applier

import (
	"fmt"

	"tidemark/events"
)

// Monitor is a tail as seen by one who judges what its copy is good for. It never waits for the disk, which may hang.
type Monitor struct{ Applier *Applier }

// Signs are what one look at a tail finds.
type Signs struct {
	Due, Applied, Committed events.Position // Due is what is logged and not held back
	// Busy says that something waits for the disk, to be made safe or applied. A run that the log ends in does not.
	Busy bool
}

// Signs looks once.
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

// Abandon answers all who wait for the tail, and all who come later, with an error.
func (m Monitor) Abandon(err error) { m.Applier.fail(err) }

// In looks, a second or two apart. They are counted instead of timed: a process that was stopped has no slow disk.
const (
	applyLooks      = 10 // for what is due to be applied
	checkpointLooks = 60 // for what is applied to be in a checkpoint, beside the time between two
)

// Pulse finds out from one look after another that a disk does not keep up.
type Pulse struct {
	CheckpointAge        int // in looks
	applying, committing chase
}

// chase counts the looks for which one mark has not reached where another one was.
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

// Take returns why the disk does not keep up, after one more look; nil: it does.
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
