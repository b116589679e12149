package applier

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// syncLoop syncs the log when a caller waits for that, and otherwise shortly after the first unsafe message. One sync
// serves all callers that came before it.
func (t *Applier) syncLoop(ctx context.Context) error {
	var took time.Duration
	for {
		if err := t.awaitSyncDue(ctx, took); err != nil {
			return nil //nolint:nilerr // the end of ctx is how the loop ends
		}
		t.mu.Lock()
		target, seq := t.marks.Logged, t.lastSeq
		t.mu.Unlock()
		began := time.Now()
		err := t.cfg.Sync(ctx, seq)
		took = time.Since(began)
		if err != nil {
			if ctx.Err() != nil {
				return nil //nolint:nilerr // the end of ctx is how it ends
			}
			return fmt.Errorf("sync journal: %w", err)
		}
		if t.cfg.NoteSafe {
			if err := t.cfg.Replica.Notes().NoteSafe(target, seq); err != nil {
				return err
			}
		}
		t.becameSafe(target, seq)
	}
}

// syncDelay returns how long a message may stay unsafe without a flush, given how long the last sync took. It is short,
// because followers apply only safe messages. But syncing should take at most a tenth of the time, or half on a slow
// disk.
func syncAge(took time.Duration) time.Duration {
	return min(max(syncRest*took, SyncAgeMin), max(SyncAgeMax, took))
}

// syncDelay returns the sync delay for this applier. Batched messages have already waited for a sync at their source,
// so they wait only as long as the last sync took, unless there is a backlog. mu is held.
func (t *Applier) syncAge(took time.Duration) time.Duration {
	if t.cfg.Gathered && t.unapplied < backlogBytes {
		return took
	}
	return syncAge(took)
}

// syncDelayLimit bounds the delay after a slow sync. The process or its machine may just have been paused, while the
// disk is as fast as ever.
const syncRestMax = time.Second

// awaitSyncDue returns when a sync is due.
func (t *Applier) awaitSyncDue(ctx context.Context, took time.Duration) error {
	var age <-chan time.Time
	for {
		t.mu.Lock()
		unsafe, wanted, limit := t.safeSeq < t.lastSeq, t.safeSeq < t.wanted, min(t.syncAge(took), syncRestMax)
		t.mu.Unlock()
		if wanted {
			return ctx.Err()
		}
		if unsafe && age == nil {
			timer := time.NewTimer(limit)
			defer timer.Stop()
			age = timer.C
		}
		select {
		case <-age:
			return nil
		case <-t.syncWanted:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (t *Applier) becameSafe(mark events.Mark, seq uint64) {
	t.mu.Lock()
	t.marks.Safe, t.safeSeq = mark, seq
	var ready []waiter
	keep := t.waiters[:0]
	for _, w := range t.waiters {
		if w.seq <= seq {
			ready = append(ready, w)
		} else {
			keep = append(keep, w)
		}
	}
	t.waiters = keep
	signal(t.applyReady)
	t.announce()
	t.mu.Unlock()
	for _, w := range ready {
		w.done(nil)
	}
}

// applyLoop applies what is safe, in order.
func (t *Applier) applyLoop(ctx context.Context) error {
	var messages []events.JournalMessage
	for {
		next, err := t.applicable()
		switch {
		case err != nil:
			return err
		case len(next) == 0:
			select {
			case <-t.applyReady:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		messages = messages[:0]
		for _, it := range next {
			messages = append(messages, it.message)
		}
		if err := t.cfg.Replica.ApplyRun(messages, next[len(next)-1].seq); err != nil {
			return fmt.Errorf("apply: %w", unfit(err))
		}
		if t.cfg.OnApplied != nil {
			for _, m := range messages {
				t.cfg.OnApplied(m)
			}
		}
		t.applied(next)
		clear(messages)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is how it ends
		}
	}
}

// applicable returns the messages to apply next in one call. It returns none while the next step is incomplete or not
// safe.
func (t *Applier) applicable() ([]item, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	enough := stepsBytes
	if t.cfg.Stage && !t.pace.replaying {
		enough = stepsBytesServing
	}
	n, err := nextSteps(t.queue, t.safeSeq, enough)
	return t.queue[:n:n], err
}

// applied removes applied items from the head of the queue.
func (t *Applier) applied(items []item) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := len(items)
	for _, it := range items {
		t.unapplied -= it.bytes
		t.files -= it.files
		t.account.Wrote(it.bytes + it.files)
		if t.trimmer.below != nil {
			t.trimmer.landmarks.note(it.seq, it.message.Ends())
		}
	}
	t.marks.Applied = items[n-1].message.Ends()
	clear(t.queue[:n])
	t.queue = t.queue[n:]
	t.tellUnderway()
	signal(t.checkpointDue)
	if t.pace.next(t.marks, t.cfg.CheckpointBytes) != noChore {
		signal(t.hurry)
	}
	t.announce()
}

// checkpointLoop takes a checkpoint CheckpointInterval after the first message applied since the last one. It takes it
// later during a replay, and sooner if there is much to save or the log has gone idle. It trims the log after each
// checkpoint, and also whenever the clients have advanced: a full log accepts no message, so a trim must not wait for
// one.
func (t *Applier) checkpointLoop(ctx context.Context) error {
	calm := clientsAge
	clients := time.NewTimer(calm)
	defer clients.Stop()
	trim := func() {
		calm = min(2*calm, clientsAgeMax)
		if t.trimmer.moved() || t.pressed.Load() {
			t.trim(ctx, t.Marks().Committed)
			calm = clientsAge
		}
		if !t.trimmer.settled(t.Marks().Committed) {
			clients.Reset(wait.Until(calm))
		}
	}
	for {
		select {
		case <-t.checkpointDue:
		case <-clients.C:
			trim()
			continue
		case <-t.trimDue:
			trim()
			continue
		case <-ctx.Done():
			return nil
		}
		calm = clientsAge
		clients.Reset(calm)
		err := t.awaitCheckpointDue(ctx)
		if err == nil {
			err = t.checkpoint(ctx)
		}
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
	}
}

// awaitCheckpointDue blocks until a checkpoint is due. Meanwhile it writes back any backlog.
func (t *Applier) awaitCheckpointDue(ctx context.Context) error {
	age, idle := time.NewTicker(t.cfg.CheckpointAge), time.NewTicker(idleAge)
	defer age.Stop()
	defer idle.Stop()
	before := t.Marks().Applied
	for {
		select {
		case <-idle.C:
			marks := t.Marks()
			if t.cfg.Keep != nil && t.cfg.Log.Crowded() { // a small disk would fill up before the checkpoint is due
				t.trim(ctx, marks.Committed)
			}
			quiet := marks.Applied == before && marks.Applied == marks.Logged
			if quiet && marks.Applied.Bytes-marks.Committed.Bytes >= t.cfg.CheckpointBytes/idlePart && !t.isReplaying() {
				return nil
			}
			before = marks.Applied
		case <-age.C:
			if t.isReplaying() {
				continue
			}
			return nil
		case <-t.hurry: // the signal may be stale
			switch t.takeChore() {
			case checkpointChore:
				return nil
			case writebackChore:
				if err := t.cfg.Replica.WriteBack(); err != nil {
					return fmt.Errorf("checkpoint: %w", err)
				}
			case noChore:
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// checkpoint takes a checkpoint now and trims the log.
func (t *Applier) checkpoint(ctx context.Context) error {
	mark, err := t.cfg.Replica.Checkpoint(ctx)
	if err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}
	t.mu.Lock()
	if t.marks.Committed != mark {
		t.marks.Committed = mark
		t.tellUnderway()
		t.announce()
	}
	untold := t.told != mark
	t.mu.Unlock()
	if untold {
		if err := t.tell(ctx, mark); err != nil {
			return err
		}
	}
	t.trim(ctx, mark)
	return nil
}

// publishCommit passes a checkpoint's mark to OnCommit. After a failure it is retried one CheckpointInterval later, or
// when the applier ends, even if nothing was applied meanwhile.
func (t *Applier) tell(ctx context.Context, mark events.Mark) error {
	if t.cfg.OnCommit != nil {
		err := t.cfg.OnCommit(ctx, mark)
		if errors.Is(err, ErrFenced) {
			return err
		}
		if err != nil {
			t.cfg.Logger.Warn("commit position not published", "error", err)
			signal(t.checkpointDue)
			return nil
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.told = mark
	return nil
}

func (t *Applier) trim(ctx context.Context, committed events.Mark) {
	t.trimming.Lock()
	defer t.trimming.Unlock()
	step := uint64(trimStep)
	if t.pressed.Swap(false) {
		step = trimStepPressed
	}
	if err := t.trimmer.trim(ctx, committed, step); err != nil && ctx.Err() == nil {
		t.trimmer.needed, t.trimmer.wish = 0, wish{} // force another attempt
		t.cfg.Logger.Warn("journal not trimmed", "error", err)
	}
}

// RunBytesMax bounds the messages of one run, in bytes. A client's largest request is 32 MiB, and the rest covers
// framing and buffer overhead. A run is applied only when it is complete, so its end must always fit: RunBytesMax is
// below [UnappliedBytesMax] by far more than a message.
const RunBytesMax = 48 << 20

// How many bytes are applied at once: steps are added until they reach this. Larger amounts are cheaper, because
// adjacent writes are merged and overwritten ones skipped. But they retain their memory longer, and block other users
// of the store, such as an operation.
const (
	stepsBytes        = 8 << 20
	stepsBytesServing = 1 << 20 // while the store serves clients
)

// nextSteps returns how many messages at the head of a queue can be applied now. It takes the steps decided by messages
// up to safe until they have enough bytes, and at least one.
func nextSteps(queue []item, safe uint64, enough int) (int, error) {
	n, bytes := 0, 0
	for n < len(queue) && bytes < enough {
		next, err := nextStep(queue[n:])
		switch {
		case err != nil && n > 0:
			return n, nil // the error recurs when that step reaches the head
		case err != nil:
			return 0, err
		case next.decided == 0 || next.decided > safe:
			return n, nil
		}
		for _, it := range queue[n : n+next.messages] {
			bytes += it.bytes
		}
		n += next.messages
	}
	return n, nil
}

// step is the messages at the head of a queue that are applied as one: a message by
// itself, or those of a run that spans messages.
type step struct {
	messages int
	// decided is the sequence of the message that must be safe before the step is applied: its last one, or the one that
	// interrupts its run. It is zero while there is none yet.
	decided uint64
}

// nextStep returns the step at the head of a non-empty queue. No correct writer logs a run longer than [RunBytesMax],
// so that is [fault.Corrupt].
func nextStep(queue []item) (step, error) {
	bytes := 0
	for i, it := range queue {
		if i > 0 && !continues(queue[i-1].message, it.message) {
			return step{i, it.seq}, nil // the run was interrupted
		}
		if !open(it.message) {
			return step{i + 1, it.seq}, nil
		}
		if bytes += it.bytes; bytes > RunBytesMax {
			return step{}, fault.New(fault.Corrupt, "a change that begins in message %d takes more than %d bytes", queue[0].seq, RunBytesMax)
		}
	}
	return step{messages: len(queue)}, nil
}

// endsInRun reports whether a message ends inside a run.
func open(m events.JournalMessage) bool {
	b, ok := m.(*events.Batch)
	return ok && b.Open()
}

// continuesRun reports whether m continues the run in which the previous message ended.
func continues(before, m events.JournalMessage) bool {
	b, ok := before.(*events.Batch)
	next, isBatch := m.(*events.Batch)
	return ok && isBatch && next.Tag == b.Tag &&
		next.Entries[0].Part.Continues(b.Entries[len(b.Entries)-1].Part)
}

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
