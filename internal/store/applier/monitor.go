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
const headInterval = 5 * time.Millisecond

// PublishHeads decides when to publish a head, the report of how far the journal is safe and applied, until ctx ends.
// It calls send with moved set whenever the safe or the applied mark moves, or [Config.Urgency] is switched. It also
// calls send without moved after the delay that the last call returned, so that a lost head is made up for. If such a
// repeated call returns zero, the repeats pause until [Config.Signal] is notified.
func (a *Applier) PublishHeads(ctx context.Context, send func(marks Marks, moved bool) (again time.Duration)) error {
	var sent Marks
	var notified <-chan struct{} // not nil while repeats pause
	repeat := time.NewTimer(0)
	defer repeat.Stop()
	for {
		changed := a.Changed()
		marks := a.Marks()
		if marks.Safe.Position != sent.Safe.Position || marks.Applied.Position != sent.Applied.Position {
			again := send(marks, true)
			repeat.Reset(wait.Until(again))
			sent = marks
			notified = nil
			if !a.cfg.Urgency.On() {
				wait.Sleep(ctx, headInterval)
			}
		}
		select {
		case <-changed:
		case <-a.cfg.Urgency.changes():
			again := send(a.Marks(), true)
			repeat.Reset(wait.Until(again))
		case <-notified:
			notified = nil
			repeat.Reset(wait.Until(0))
		case <-repeat.C:
			notified = a.cfg.Signal.Watch() // before send, so that no notification is missed
			if again := send(a.Marks(), false); again > 0 {
				notified = nil
				repeat.Reset(wait.Until(again))
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// Urgency is on while a caller waits for followers to act on a head, so that no head may be delayed. Switching it also
// triggers a head.
type Urgency struct {
	on      atomic.Bool
	changed chan struct{}
}

// NewUrgency returns an Urgency that is off.
func NewUrgency() *Urgency { return &Urgency{changed: make(chan struct{}, 1)} }

// Set turns it on or off.
func (u *Urgency) Set(on bool) {
	if u.on.Swap(on) != on {
		wait.Wake(u.changed)
	}
}

// On reports whether it is on. It is false for nil.
func (u *Urgency) On() bool { return u != nil && u.on.Load() }

func (u *Urgency) changes() <-chan struct{} {
	if u == nil {
		return nil
	}
	return u.changed
}

// Progress is a sample of an applier's progress.
type Progress struct {
	Due, Applied, Committed events.Position // Due is the last position that is logged and not delayed
	// Busy is set if messages wait for the disk, to be synced or applied. An incomplete run at the log's end does not
	// count.
	Busy bool
}

// Progress returns the current progress. It never waits for the disk, which may hang.
func (a *Applier) Progress() Progress {
	next, _ := a.applicable()
	a.mu.Lock()
	defer a.mu.Unlock()
	p := Progress{Due: a.marks.Applied.Position, Applied: a.marks.Applied.Position, Committed: a.marks.Committed.Position}
	if n := len(a.queue); n > 0 {
		p.Due = a.queue[n-1].message.Ends().Position
	}
	p.Busy = len(next) > 0 || a.marks.Safe.Position < p.Due
	return p
}

// Abandon fails all present and future waiters with err. It never waits for the disk.
func (a *Applier) Abandon(err error) { a.fail(err) }

// Stall limits, in polls, which are a second or two apart. Polls are counted instead of timed, so that a paused process
// is not mistaken for a slow disk.
const (
	applyPollsMax      = 10 // until due messages must be applied
	checkpointPollsMax = 60 // until applied messages must be in a checkpoint, on top of the checkpoint interval
)

// StallDetector detects from successive samples that a disk does not keep up.
type StallDetector struct {
	CheckpointPolls      int // the checkpoint interval, in polls
	applying, committing lagCounter
}

// lagCounter counts the polls for which one mark has not reached an earlier position of another.
type lagCounter struct {
	target events.Position
	polls  int
}

// poll counts one poll, and returns for how many polls a lagging position has failed to reach its target. follower is
// that position, and leader is the position that it trails. The target is an earlier value of leader. Once follower has
// reached the target, or if active is false, the count restarts with the present leader as the target.
func (c *lagCounter) poll(follower, leader events.Position, active bool) int {
	c.polls++
	if follower >= c.target || !active {
		c.target = leader
		c.polls = 0
	}
	return c.polls
}

// Check takes the next sample, and returns an error if the disk does not keep up.
func (d *StallDetector) Check(sample Progress) error {
	applying := d.applying.poll(sample.Applied, sample.Due, sample.Busy)
	committing := d.committing.poll(sample.Committed, sample.Applied, true)
	switch {
	case applying >= applyPollsMax:
		return fmt.Errorf("its disk is too slow or hangs: entry %v is still not applied", d.applying.target)
	case committing >= checkpointPollsMax+d.CheckpointPolls:
		return fmt.Errorf("its disk is too slow or hangs: entry %v is still in no checkpoint", d.committing.target)
	}
	return nil
}

// restores holds the positions of the newest logged start and finish of an image restore.
type restores struct{ started, finished events.Position }

// record notes the starts and finishes of image restores in a logged message.
func (r *restores) record(m events.JournalMessage) {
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

// SafeReachable returns the mark up to which a follower's log is durable, and whether the store is certain to reach
// that mark. That is uncertain while the restore of an image is logged but not applied, because the store may lack the
// restore point when it gets there. SafeReachable never waits for the disk.
func (a *Applier) SafeReachable() (safe events.Mark, sure bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.marks.Safe, a.marks.Applied.Position >= a.restores.finished
}
