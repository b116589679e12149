package applier

import "tidemark/events"

// backlogPart of CheckpointBytes that wait at a source are a backlog, and writebackPart of them are worth
// writing back while one is worked off.
const (
	backlogPart   = 8
	writebackPart = 16
)

// pace is what decides, besides time, when the disk is given what was applied.
//
// While a tail keeps up, that is put off until the checkpoint: blocks that are written again cost nothing, and
// neighbours go together. A backlog is only worked off when it is committed, and the disk would be idle until
// then, and the processors after it. So as much of it as gains nothing by waiting is written back while it is applied.
type pace struct {
	asked       bool            // for a checkpoint
	replaying   bool            // a restart replays the log
	backlogEnd  events.Position // of the last backlog that was heard of
	writtenBack uint64          // the bytes of the mark that was applied when a writeback began last
}

// chore is what is to be done with what was applied.
type chore uint8

const (
	noChore chore = iota
	writebackChore
	checkpointChore
)

// next returns what is due now, where bound bytes may be in no checkpoint.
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

// Hurry asks for a checkpoint now.
func (t *Applier) Hurry() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pace.asked = true
	signal(t.hurry)
}

// Expect says how far the source of a follower is safe. If that is far ahead, what lies between is written
// back while it is applied, and checkpointed as soon as it is. What a delay holds back is no backlog.
func (t *Applier) Expect(head events.Mark) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.holding.on && head.Bytes > t.marks.Applied.Bytes+t.cfg.CheckpointBytes/backlogPart {
		t.pace.backlogEnd = head.Position
	}
}

// takeChore returns what is due, to one who will do it.
func (t *Applier) takeChore() chore {
	t.mu.Lock()
	defer t.mu.Unlock()
	due := t.pace.next(t.marks, t.cfg.CheckpointBytes)
	if due != noChore {
		t.pace.asked, t.pace.writtenBack = false, t.marks.Applied.Bytes
	}
	return due
}
