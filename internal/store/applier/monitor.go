package applier

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// headInterval is the minimum time between two heads.
const headGap = 5 * time.Millisecond

// PublishHeads calls send whenever the safe or the applied mark moves, until ctx ends. It also calls send again after
// the delay that the last call returned, so the next head makes up for a lost one. If send returns zero although
// nothing has moved, it is not repeated until [Config.Signal] is notified.
func (t *Applier) Heads(ctx context.Context, send func(marks Marks, moved bool) (again time.Duration)) error {
	var sent Marks
	var stirred <-chan struct{}
	age := time.NewTimer(0)
	defer age.Stop()
	for {
		changed := t.Changed()
		marks := t.Marks()
		if marks.Safe.Position != sent.Safe.Position || marks.Applied.Position != sent.Applied.Position {
			age.Reset(wait.Until(send(marks, true)))
			sent, stirred = marks, nil
			if !t.cfg.Prompt.On() {
				wait.Sleep(ctx, headGap)
			}
		}
		select {
		case <-changed:
		case <-t.cfg.Prompt.changes():
			age.Reset(wait.Until(send(t.Marks(), true)))
		case <-stirred:
			stirred = nil
			age.Reset(wait.Until(0))
		case <-age.C:
			stirred = t.cfg.Stir.Watch()
			if again := send(t.Marks(), false); again > 0 {
				stirred = nil
				age.Reset(wait.Until(again))
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// Urgency is on while a caller waits for followers to act on a head, so that no head may be delayed. Switching it also
// triggers a head.
type Prompt struct {
	on      atomic.Bool
	changed chan struct{}
}

// NewUrgency returns an Urgency that is off.
func NewPrompt() *Prompt { return &Prompt{changed: make(chan struct{}, 1)} }

// Set turns it on or off.
func (p *Prompt) Set(on bool) {
	if p.on.Swap(on) != on {
		signal(p.changed)
	}
}

// On reports whether it is on. It is false for nil.
func (p *Prompt) On() bool { return p != nil && p.on.Load() }

func (p *Prompt) changes() <-chan struct{} {
	if p == nil {
		return nil
	}
	return p.changed
}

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

// restores holds the positions of the newest logged start and finish of an image restore.
type restores struct{ started, finished events.Position }

func (r *restores) note(m events.JournalMessage) {
	b, ok := m.(*events.Batch)
	if !ok {
		return
	}
	for i := range b.Entries {
		switch e := b.Entries[i].Event.(type) {
		case events.OperationStarted:
			if _, restores := e.Intent.(events.ImageRestored); restores {
				r.started = b.Position(i)
			}
		case events.OperationFinished:
			if e.Started == r.started {
				r.finished = b.Position(i)
			}
		}
	}
}

// SafeReachable returns how far a follower's log is safe, and whether the store is certain to get there. That is
// uncertain while a restore is still to be applied, because the store may lack its restore point by then.
func (m Monitor) Sure() (safe events.Mark, sure bool) {
	t := m.Applier
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.marks.Safe, t.marks.Applied.Position >= t.restores.finished
}
