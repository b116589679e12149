package journal

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
)

const (
	// jobTries is how often a job with the policy retry meets an error in a row before it fails; it waits from
	// retryFirst to reopenLast in between, about a minute in all.
	jobTries        = 8
	retryFirst      = 500 * time.Millisecond
	retryBackoffMax = 30 * time.Second
	// savedAge is how much of a job's work a kill costs, about.
	savedAge = 2 * time.Second
	// errorBytesMax bounds what the journal holds of an error.
	errorBytesMax = 1024
)

// errOvertaken ends a piece of work that a verb has made needless: the job is looked at again.
var errOvertaken = errors.New("the job has changed")

// worker does the work of one job, from whatever state it finds it in.
type worker struct {
	*jobs
	id    events.Position
	meter meter
	pacer pacer
}

// run works until the job is concluded, or ctx or the writer ends.
func (w *worker) run(ctx context.Context) {
	for failures := 0; ctx.Err() == nil && w.cfg.Writer.open(); {
		_, changed := w.replica.Jobs().All()
		job, ok := w.replica.Jobs().Get(w.id)
		if !ok || !job.Open() {
			return
		}
		if job.Paused || job.Mirrors() {
			w.measure(job)
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		before, _, _ := w.meter.read()
		err := w.work(ctx, job)
		if done, _, _ := w.meter.read(); err == nil || done > before {
			failures = 0
		}
		if fault.CodeOf(err) == fault.NoQuorum { // no fault of the job's
			w.cfg.Ops.awaitQuorum(ctx)
			continue
		}
		if err != nil && !errors.Is(err, errOvertaken) && ctx.Err() == nil && w.cfg.Writer.open() {
			failures++
			w.failed(ctx, job, err, failures)
		}
	}
}

// work takes a job from its state to the next one.
func (w *worker) work(ctx context.Context, job store.Job) error {
	w.measure(job)
	w.pacer = pacer{copy: w.cfg.Copy, writer: w.cfg.Writer, id: w.id, ending: job.Ending, meter: &w.meter}
	if job.Ending != "" {
		return w.finalize(ctx, job)
	}
	switch job.Intent.Type {
	case events.JobActiveCommit:
		release, err := w.cfg.BeforeOperation(ctx, operation{callsIn: func(id events.ImageID) bool { return id == job.Intent.Image }})
		if err != nil {
			return err
		}
		defer release()
		return w.next(ctx, job, excluding, w.ready)
	case events.JobCommit:
		return w.commitLayers(ctx, job)
	case events.JobRestore:
		if err := w.restoreTo(ctx, job.Intent.Moment); err != nil {
			return err
		}
	default:
		if err := w.copyAll(ctx, 0, func(most uint64) (uint64, bool, error) {
			bytes, left, err := w.replica.Compactor().PullBytes(ctx, job.Intent.Image, most)
			return bytes, left > 0, err
		}); err != nil {
			return err
		}
	}
	return w.next(ctx, job, sharing, func(store.Job) (events.Event, error) {
		return events.JobDecided{Job: w.id, Ending: events.JobCompleted}, nil
	})
}

// next logs what follows a job's work, unless a verb has changed its state meanwhile.
func (w *worker) next(ctx context.Context, was store.Job, isolation isolation, intend func(store.Job) (events.Event, error)) error {
	return w.turn(ctx, w.id, isolation, func(job store.Job) (events.Event, error) {
		if job.State() != was.State() {
			return nil, errOvertaken
		}
		return intend(job)
	})
}

// measure finds out from the layers how much is left: progress is in no log.
func (w *worker) measure(job store.Job) {
	c, left := w.replica.Compactor(), job.Intent.Bytes
	switch {
	case job.Intent.Type == events.JobRestore, job.Ending == events.JobCancelled, job.Ending == events.JobFailed:
		if _, _, known := w.meter.read(); known {
			return
		}
	case job.Ending != "":
		left = c.ToMerge(job.Intent.Image)
	case job.Intent.Type == events.JobFlatten:
		left = c.ToPull(job.Intent.Image)
	case job.Intent.Type == events.JobCommit:
		if plan, err := w.plan(job); err == nil {
			left = plan.Bytes
		}
	}
	done, _, _ := w.meter.read()
	w.meter.set(max(done, job.Intent.Bytes-min(left, job.Intent.Bytes)), left)
}

func (w *worker) plan(job store.Job) (store.Commit, error) {
	return w.replica.Compactor().PlanCommit(job.Intent.Image, job.Intent.Top, job.Intent.Base, false)
}

// commitLayers lifts what an intermediate commit can before its snapshots go, and has them go.
func (w *worker) commitLayers(ctx context.Context, job store.Job) error {
	plan, err := w.plan(job)
	if err == nil && plan.Lifts {
		index := uint64(0)
		err = w.copyAll(ctx, 0, func(most uint64) (bytes uint64, more bool, err error) {
			bytes, index, more, err = w.replica.Compactor().Lift(ctx, plan, index, most)
			return bytes, more, err
		})
	}
	if err != nil {
		return err
	}
	return w.next(ctx, job, sharing, func(store.Job) (events.Event, error) {
		decided := events.JobDecided{Job: w.id, Ending: events.JobCompleted}
		for _, s := range plan.Going {
			decided.Remove = append(decided.Remove, s.ID)
		}
		return decided, w.mayGo(plan.Going)
	})
}

// copyAll takes steps, of least bytes or more, at the job's pace until none is left. While a follower copies the
// layers they stay as they are: compaction does the rest when it has.
func (w *worker) copyAll(ctx context.Context, least uint64, step func(most uint64) (bytes uint64, more bool, err error)) error {
	for more, saved := true, time.Now(); more; {
		job, _ := w.replica.Jobs().Get(w.id)
		_, left, _ := w.meter.read()
		most := max(stepBytes(job.Intent.Bandwidth), least)
		err := w.pacer.step(ctx, min(left, most), func() (bytes uint64, err error) {
			bytes, more, err = step(most)
			return bytes, err
		})
		if err == nil && more && time.Since(saved) >= savedAge {
			_, err = w.replica.Checkpoint(ctx) // nothing that is logged asks for one
			saved = time.Now()
		}
		if fault.CodeOf(err) == fault.NotReady && w.cfg.Writer.open() {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finalize does what is left of a job that is decided, and concludes it.
func (w *worker) finalize(ctx context.Context, job store.Job) error {
	switch {
	case job.Intent.Type == events.JobRestore && job.Ending != events.JobCompleted:
		err := w.restoreTo(ctx, job.ID())
		if errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.NotFound {
			err = w.next(ctx, job, sharing, func(job store.Job) (events.Event, error) { return notUndone(job, err), nil })
		}
		if err != nil {
			return err
		}
	case job.State() == events.JobIsAborting:
		if err := w.giveBackCopies(ctx); err != nil {
			return err
		}
	case job.Ending == events.JobCompleted && job.Intent.Type == events.JobCommit, job.Ending == events.JobPivoted && job.Intent.Delete:
		err := w.copyAll(ctx, store.StepBytes, func(uint64) (uint64, bool, error) { return w.replica.Compactor().Merge(ctx, job.Intent.Image) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil { // it would only have given space back
			w.dir.Log.Warn("layers are left to be merged later", "image", job.Name, "error", err)
		}
	}
	return w.next(ctx, job, sharing, func(store.Job) (events.Event, error) {
		done, _, _ := w.meter.read()
		return events.JobConcluded{Job: w.id, Bytes: done}, nil
	})
}

// notUndone says of a restore that the copy lacks what it would be undone with. To try for ever would keep all
// clients out.
func notUndone(job store.Job, cause error) events.Event {
	return events.JobChanged{
		Job: job.ID(), Code: string(fault.CodeOf(cause)),
		Error: loggable("it could not be undone, so the images are as it has left them: " + cause.Error()),
	}
}

func loggable(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), errorBytesMax)], "")
}

// failed does what a job's policy says of an error. One that is decided can only try again.
func (w *worker) failed(ctx context.Context, job store.Job, cause error, failures int) {
	w.dir.Log.Warn("a job has met an error", "job", string(job.Intent.Type), "image", job.Name, "error", cause)
	if verdict := verdictOn(job, cause, failures); verdict != nil {
		err := w.next(ctx, job, sharing, func(now store.Job) (events.Event, error) { return verdictOn(now, cause, failures), nil })
		if err == nil || errors.Is(err, errOvertaken) {
			return
		}
	}
	_, changed := w.replica.Jobs().All()
	if now, _ := w.replica.Jobs().Get(w.id); now.State() != job.State() {
		return
	}
	select {
	case <-changed: // a cancel does not wait
	case <-wait.After(wait.Delay(retryFirst, retryBackoffMax, failures-1)):
	case <-ctx.Done():
	}
}

// verdictOn decides what is logged of a job that has met an error so many times in a row; nil: it tries again.
func verdictOn(job store.Job, cause error, failures int) events.Event {
	code := fault.CodeOf(cause)
	if errors.Is(cause, syscall.ENOSPC) || errors.Is(cause, syscall.EDQUOT) {
		code = fault.NoSpace
	}
	text := loggable(cause.Error())
	switch policy := job.Intent.OnError; {
	case job.Ending != "", errors.Is(cause, errCrowded), policy == events.OnErrorRetry && failures < jobTries:
		return nil
	case policy == events.OnErrorStop:
		return events.JobChanged{Job: job.ID(), Paused: true, Bandwidth: job.Intent.Bandwidth, Code: string(code), Error: text}
	}
	return events.JobDecided{Job: job.ID(), Ending: events.JobFailed, Code: string(code), Error: text}
}

// giveBackCopies frees what a job has copied before it was cancelled or failed, so that the space is back when the
// job has ended. What cannot be done now is left to compaction.
func (w *worker) giveBackCopies(ctx context.Context) error {
	disks := w.dir.Service.Bus
	for more := true; more && disks.Room(diskspace.Recovery) == nil; {
		var err error
		if more, err = w.replica.Compactor().GiveBack(ctx); err != nil && ctx.Err() == nil {
			w.dir.Log.Warn("what a job has copied is given back later", "error", err)
		}
	}
	return ctx.Err()
}
