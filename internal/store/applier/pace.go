package applier

import "tidemark/events"

// A source that is ahead by 1/backlogPart of CheckpointBytes has a backlog. During a backlog, each 1/writebackPart of
// CheckpointBytes is written back.
const (
	backlogPart   = 8
	writebackPart = 16
)

// pacer decides, apart from the checkpoint interval, when applied data are written to disk.
//
// While the applier keeps up, that waits for the checkpoint: overwritten blocks then cost nothing, and neighbours are
// written together. But a backlog is cleared only once it is committed, and the disk would be idle until the
// checkpoint, and the processors during it. So the part that gains nothing by waiting is written back while the backlog
// is applied.
type pace struct {
	asked       bool            // a checkpoint was requested
	replaying   bool            // a restart replays the log
	backlogEnd  events.Position // end of the last backlog announced
	writtenBack uint64          // Bytes of the applied mark when the last writeback began
}

// diskTask is what to do next with applied data.
type chore uint8

const (
	noChore chore = iota
	writebackChore
	checkpointChore
)

// next returns the task that is due. bound is how many bytes may be applied without a checkpoint.
func (p pace) next(marks Marks, bound uint64) chore {
	applied, committed := marks.Applied, marks.Committed
	behind := p.replaying || applied.Position < p.backlogEnd
	switch {
	case p.asked, applied.Bytes-committed.Bytes >= bound, !behind && committed.Position < p.backlogEnd:
		return checkpointChore
	case behind && applied.Bytes > max(committed.Bytes, p.writtenBack)+bound/writebackPart:
		return writebackChore
	}
	return noChore
}

// RequestCheckpoint requests an immediate checkpoint.
func (t *Applier) Hurry() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pace.asked = true
	signal(t.hurry)
}

// SetSourceHead reports how far a follower's source is safe. If that is far ahead, the backlog is written back while it
// is applied, and checkpointed as soon as it is applied. Delayed messages are not a backlog.
func (t *Applier) Expect(head events.Mark) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.holding.on && head.Bytes > t.marks.Applied.Bytes+t.cfg.CheckpointBytes/backlogPart {
		t.pace.backlogEnd = head.Position
	}
}

// takeTask returns the task that is due, which the caller must run.
func (t *Applier) takeChore() chore {
	t.mu.Lock()
	defer t.mu.Unlock()
	due := t.pace.next(t.marks, t.cfg.CheckpointBytes)
	if due != noChore {
		t.pace.asked, t.pace.writtenBack = false, t.marks.Applied.Bytes
	}
	return due
}
