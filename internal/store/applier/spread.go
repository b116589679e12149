package applier

import (
	"context"
	"time"

	"tidemark/internal/base/wait"
)

// A checkpoint that writes back seconds of data at once slows the log's syncs, and a replica lags by the sum of two of
// those. So a mirrored copy spreads that work over the time before the checkpoint, and rests for half of it. Other
// copies do not, because a block that is overwritten meanwhile is then written twice.
const (
	// Spreading begins after 1/spreadDelayPart of the checkpoint interval. A later start leaves more to the kernel, which
	// writes back a busy file at full speed about every 30 s.
	spreadDelayPart = 5
	// spreadBytesMin is how much must have been applied since the last writeback. Less delays no sync.
	spreadBytesMin = 1 << 20
	// spreadRestMax bounds one rest, so that a hurry is noticed on a slow disk too.
	spreadRestMax = 20 * time.Millisecond
)

// spreads reports whether a mirrored copy should write applied data to disk now, ahead of its next checkpoint. age is
// the age of the oldest message that is in no checkpoint. A checkpoint is due when that age reaches interval, or when
// bound bytes have been applied. The result is false if, at the present rate, the bytes reach their bound first: under
// such a load, throughput matters more than a replica's lag.
func (p pacer) spreads(marks Marks, bound uint64, age, interval time.Duration) bool {
	applied, committed := marks.Applied.Bytes, marks.Committed.Bytes
	inWindow := age >= interval/spreadDelayPart && age < interval
	enoughBytes := applied >= max(committed, p.writtenBack)+spreadBytesMin
	if !inWindow || !enoughBytes {
		return false
	}
	partOfBound := float64(applied-committed) / float64(bound)
	partOfInterval := float64(age) / float64(interval)
	return partOfBound < partOfInterval
}

// spreadWriteBack gradually writes a mirrored copy's applied data to disk ahead of the next checkpoint, if it is time
// for that. A checkpoint that wrote everything at once would slow the log's syncs, and so increase a replica's lag.
// since is when the checkpoint interval began. The writeback rests between its parts, but stops resting as soon as a
// checkpoint, another writeback or a trim is due.
func (a *Applier) spreadWriteBack(ctx context.Context, since time.Time) error {
	a.mu.Lock()
	marks, pace := a.marks, a.pacer
	a.mu.Unlock()
	if a.cfg.Mirrored == nil {
		return nil
	}
	if !pace.spreads(marks, a.checkpointBytes(), time.Since(since), a.cfg.CheckpointInterval) || !a.cfg.Mirrored() {
		return nil
	}

	a.mu.Lock()
	a.pacer.writtenBack = marks.Applied.Bytes
	a.mu.Unlock()
	return a.cfg.Store.SpreadWriteBack(func(busy time.Duration) bool {
		due := time.Since(since) >= a.cfg.CheckpointInterval || a.hasTask() || a.trimCannotWait()
		return !due && wait.Sleep(ctx, min(busy, spreadRestMax))
	})
}

// hasTask reports whether a checkpoint or a writeback is due now, regardless of the checkpoint interval.
func (a *Applier) hasTask() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.pacer.next(a.marks, a.checkpointBytes()) != noTask
}
