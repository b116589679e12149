package jobs

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/job"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

const (
	// attemptsMax is how many errors in a row fail a job with the policy retry. The backoffs add up to about a minute.
	attemptsMax       = 8
	retryBackoffFirst = 500 * time.Millisecond
	retryBackoffMax   = 30 * time.Second
	// checkpointInterval is roughly how much of a job's work is lost if the process is killed.
	checkpointInterval = 2 * time.Second
	// errorBytesMax bounds the text of an error in the journal.
	errorBytesMax = 1024
)

// errJobChanged aborts work that a verb has made obsolete. The worker then reads the job again.
var errJobChanged = errors.New("the job has changed")

// worker does the work of one job, starting from whichever state the job is in.
type worker struct {
	*Manager
	id       events.Position
	meter    *job.Meter
	measured atomic.Bool // the meter has the job's progress

	ending   events.JobEnding // of the job when the current work began
	lastHead events.Position  // the journal's end at the last step
}

// run works until the job is concluded, or ctx or the writer ends.
func (w *worker) run(ctx context.Context) {
	failures := 0 // in a row, without progress
	for ctx.Err() == nil && w.cfg.Writer.Accepting() {
		_, changed := w.store.Jobs().All()
		job, ok := w.store.Jobs().Get(w.id)
		if !ok || !job.Open() {
			return
		}
		if job.Paused || job.ServesParentReads() {
			w.updateProgress(job)
			wait.Receive(ctx, changed)
			continue
		}

		doneBefore, _ := w.meter.Progress()
		err := w.work(ctx, job)
		doneAfter, _ := w.meter.Progress()
		if err == nil || doneAfter > doneBefore {
			failures = 0
		}
		if fault.CodeOf(err) == fault.NoQuorum { // not the job's fault
			w.cfg.Ops.AwaitQuorum(ctx)
			continue
		}
		failed := err != nil && !errors.Is(err, errJobChanged)
		if failed && ctx.Err() == nil && w.cfg.Writer.Accepting() {
			failures++
			w.handleError(ctx, job, err, failures)
		}
	}
}

// work takes a job from its state to the next one.
func (w *worker) work(ctx context.Context, job store.Job) error {
	w.updateProgress(job)
	w.ending = job.Ending
	w.lastHead = 0
	if job.Ending != "" {
		return w.finalize(ctx, job)
	}

	switch job.Intent.Type {
	case events.JobActiveCommit:
		isClone := func(id events.ImageID) bool { return id == job.Intent.Image }
		release, err := w.cfg.BeforeOperation(ctx, ops.Operation{Recalls: isClone})
		if err != nil {
			return err
		}
		defer release()
		return w.advance(ctx, job, ops.Exclusive, w.readyEvent)
	case events.JobCommit:
		return w.commitLayers(ctx, job)
	case events.JobRestore:
		if err := w.restoreTo(ctx, job.Intent.Moment); err != nil {
			return err
		}
	default: // a flatten
		pull := func(most uint64) (bytes uint64, more bool, err error) {
			bytes, left, err := w.store.Compactor().PullBytes(ctx, job.Intent.Image, most)
			return bytes, left > 0, err
		}
		if err := w.copyAll(ctx, 0, pull); err != nil {
			return err
		}
	}
	return w.advance(ctx, job, ops.Shared, func(store.Job) (events.Event, error) {
		return events.JobDecided{Job: w.id, Ending: events.JobCompleted}, nil
	})
}

// advance journals the job's next step, the event that intend returns. was is the job as the worker last read it. If
// the job's state has changed since, advance journals nothing and returns [errJobChanged].
func (w *worker) advance(ctx context.Context, was store.Job, isolation ops.Isolation, intend func(store.Job) (events.Event, error)) error {
	return w.logStep(ctx, w.id, isolation, func(job store.Job) (events.Event, error) {
		if job.State() != was.State() {
			return nil, errJobChanged
		}
		return intend(job)
	})
}

// updateProgress recomputes how many bytes a job has done and has left. Progress is not journaled, so it is derived
// from what the image's layers still need. The bytes done never decrease. An active commit whose outcome is not decided
// yet shows its whole estimate as remaining.
func (w *worker) updateProgress(job store.Job) {
	c := w.store.Compactor()
	left := job.Intent.Bytes
	switch {
	case job.Intent.Type == events.JobRestore, job.Ending == events.JobCancelled, job.Ending == events.JobFailed:
		if w.measured.Load() { // the layers do not show the progress of these
			w.meter.Reset(w.meter.Progress())
			return
		}
	case job.Ending != "": // the job has any other ending, after which only the merging of layers can remain
		left = c.ToMerge(job.Intent.Image)
	case job.Intent.Type == events.JobFlatten:
		left = c.ToPull(job.Intent.Image)
	case job.Intent.Type == events.JobCommit:
		if plan, err := w.plan(job); err == nil {
			left = plan.Bytes
		}
	}

	doneBefore, _ := w.meter.Progress()
	done := job.Intent.Bytes - min(left, job.Intent.Bytes)
	w.meter.Reset(max(doneBefore, done), left)
	w.measured.Store(true)
}

func (w *worker) plan(job store.Job) (store.Commit, error) {
	return w.store.Compactor().PlanCommit(job.Intent.Image, job.Intent.Top, job.Intent.Base, false)
}

// commitLayers does the work of a commit between two snapshots of an image. It copies in advance as much of the data
// between their layers as it can. It then journals that the job is completed, and that entry removes the snapshots
// whose layers are merged away.
func (w *worker) commitLayers(ctx context.Context, job store.Job) error {
	plan, err := w.plan(job)
	if err == nil && plan.Lifts {
		index := uint64(0)
		err = w.copyAll(ctx, 0, func(most uint64) (bytes uint64, more bool, err error) {
			bytes, index, more, err = w.store.Compactor().Lift(ctx, plan, index, most)
			return bytes, more, err
		})
	}
	if err != nil {
		return err
	}
	return w.advance(ctx, job, ops.Shared, func(store.Job) (events.Event, error) {
		decided := events.JobDecided{Job: w.id, Ending: events.JobCompleted}
		for _, s := range plan.Removed {
			decided.Remove = append(decided.Remove, s.ID)
		}
		return decided, w.checkRemovable(plan.Removed)
	})
}

// copyAll calls step at the job's pace until step reports that no work is left. Each call may copy up to most bytes,
// which is what the bandwidth allows, but at least stepMin. While a follower is copying the store's layers, they must
// not change, and step fails with NotReady. copyAll then returns nil early, and compaction does the rest later.
func (w *worker) copyAll(ctx context.Context, stepMin uint64, step func(most uint64) (bytes uint64, more bool, err error)) error {
	more := true
	checkpointed := time.Now()
	for more {
		job, _ := w.store.Jobs().Get(w.id)
		_, left := w.meter.Progress()
		most := max(stepBytes(job.Intent.Bandwidth), stepMin)
		err := w.step(ctx, min(left, most), func() (bytes uint64, err error) {
			bytes, more, err = step(most)
			return bytes, err
		})
		if err == nil && more && time.Since(checkpointed) >= checkpointInterval {
			_, err = w.store.Checkpoint(ctx) // the copying journals nothing, so it triggers no checkpoint by itself
			checkpointed = time.Now()
		}
		if fault.CodeOf(err) == fault.NotReady && w.cfg.Writer.Accepting() {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finalize does the remaining work of a job whose outcome is decided, and concludes it.
func (w *worker) finalize(ctx context.Context, job store.Job) error {
	committed := job.Ending == events.JobCompleted && job.Intent.Type == events.JobCommit
	pivotedWithDelete := job.Ending == events.JobPivoted && job.Intent.Delete
	switch {
	case job.Intent.Type == events.JobRestore && job.Ending != events.JobCompleted:
		// Undo the restore. The job's ID is also the position of the restore point that was set before it began.
		err := w.restoreTo(ctx, job.ID())
		if errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.NotFound {
			undoErr := err
			err = w.advance(ctx, job, ops.Shared, func(job store.Job) (events.Event, error) { return undoFailedEvent(job, undoErr), nil })
		}
		if err != nil {
			return err
		}
	case job.State() == events.JobIsAborting:
		if err := w.freeCopiedData(ctx); err != nil {
			return err
		}
	case committed, pivotedWithDelete:
		merge := func(uint64) (uint64, bool, error) { return w.store.Compactor().Merge(ctx, job.Intent.Image) }
		err := w.copyAll(ctx, store.StepBytes, merge)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil { // merging would only have freed space
			w.dir.Log.Warn("layers are left to be merged later", "image", job.Name, "error", err)
		}
	}

	return w.advance(ctx, job, ops.Shared, func(store.Job) (events.Event, error) {
		done, _ := w.meter.Progress()
		return events.JobConcluded{Job: w.id, Bytes: done}, nil
	})
}

// undoFailedEvent returns the event which records that a cancelled or failed restore cannot be undone, because the copy
// lacks the data. The job can then end. Retrying forever would lock all clients out, because a restore blocks every
// image.
func undoFailedEvent(job store.Job, cause error) events.Event {
	return events.JobChanged{
		Job: job.ID(), Code: string(fault.CodeOf(cause)),
		Error: truncateError("it could not be undone, so the images are as it has left them: " + cause.Error()),
	}
}

func truncateError(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), errorBytesMax)], "")
}

// handleError applies the job's error policy after its work has failed with cause: it pauses the job, fails it, or
// waits before a retry. failures counts the errors in a row. A job whose outcome is already decided is always retried.
func (w *worker) handleError(ctx context.Context, job store.Job, cause error, failures int) {
	w.dir.Log.Warn("a job has hit an error", "job", string(job.Intent.Type), "image", job.Name, "error", cause)
	if failureEvent(job, cause, failures) != nil {
		intend := func(current store.Job) (events.Event, error) { return failureEvent(current, cause, failures), nil }
		err := w.advance(ctx, job, ops.Shared, intend)
		if err == nil || errors.Is(err, errJobChanged) {
			return
		}
	}

	// Back off before the retry, unless the job's state has changed.
	_, changed := w.store.Jobs().All()
	if current, _ := w.store.Jobs().Get(w.id); current.State() != job.State() {
		return
	}
	select {
	case <-changed: // a cancel does not wait for the backoff
	case <-wait.After(wait.Delay(retryBackoffFirst, retryBackoffMax, failures-1)):
	case <-ctx.Done():
	}
}

// failureEvent returns the event to journal after a number of errors in a row, or nil if the job should retry.
func failureEvent(job store.Job, cause error, failures int) events.Event {
	code := fault.CodeOf(cause)
	if errors.Is(cause, syscall.ENOSPC) || errors.Is(cause, syscall.EDQUOT) {
		code = fault.NoSpace
	}
	text := truncateError(cause.Error())
	switch policy := job.Intent.OnError; {
	case job.Ending != "", errors.Is(cause, ops.ErrQueueFull), policy == events.OnErrorRetry && failures < attemptsMax:
		return nil
	case policy == events.OnErrorStop:
		return events.JobChanged{Job: job.ID(), Paused: true, Bandwidth: job.Intent.Bandwidth, Code: string(code), Error: text}
	}
	return events.JobDecided{Job: job.ID(), Ending: events.JobFailed, Code: string(code), Error: text}
}

// freeCopiedData frees the data that a canceled or failed job has copied, so that the space is back when the job ends.
// Compaction frees the rest later.
func (w *worker) freeCopiedData(ctx context.Context) error {
	disks := w.dir.Service.Space
	more := true
	for more && disks.Check(diskspace.Recovery) == nil {
		var err error
		more, err = w.store.Compactor().FreeSurplus(ctx)
		if err != nil && ctx.Err() == nil {
			w.dir.Log.Warn("the data that a job has copied will be freed later", "error", err)
		}
	}
	return ctx.Err()
}
