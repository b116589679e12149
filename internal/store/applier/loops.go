package applier

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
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
