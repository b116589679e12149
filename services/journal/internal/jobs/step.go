package jobs

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/job"
	"tidemark/internal/store"
)

// newMeter returns the worker's meter. While clients write to the directory, it leaves them two thirds of the time.
func (w *worker) newMeter() *job.Meter {
	return job.NewMeter(job.Rule{Busy: w.journalGrew, PauseFactor: 2, PauseMax: time.Second, Credit: time.Second}, w.limit)
}

// journalGrew reports whether an entry was logged since the last step.
func (w *worker) journalGrew() bool {
	before := w.lastHead
	w.lastHead = w.cfg.Copy.Applier.Marks().Logged.Position
	return before != 0 && before != w.lastHead
}

// limit is a [job.LimitFunc]. It returns [errJobChanged] if the job's outcome has changed since the work began.
func (w *worker) limit() (job.Limit, <-chan struct{}, error) {
	_, changed := w.store.Jobs().All()
	j, ok := w.store.Jobs().Get(w.id)
	if !ok || j.Ending != w.ending {
		return job.Limit{}, nil, errJobChanged
	}
	if j.Ending == events.JobCancelled || j.Ending == events.JobFailed {
		j.Intent.Bandwidth = 0 // clients wait until the job is undone
	}
	return job.Limit{Bandwidth: j.Intent.Bandwidth, Paused: j.Paused}, changed, nil
}

// stepBytes returns how much a job copies at a time: with a bandwidth limit, a quarter of a second's worth.
func stepBytes(bandwidth uint64) uint64 {
	if bandwidth == 0 {
		return store.StepBytes
	}
	return min(max(bandwidth/4, store.BlockSize), store.StepBytes)
}

// step waits until the meter admits the expected bytes and the disk has space, and calls do, which returns the bytes
// that it has copied.
func (w *worker) step(ctx context.Context, expected uint64, do func() (uint64, error)) error {
	if err := w.meter.Admit(ctx, expected); err != nil {
		return err
	}
	use := diskspace.Data
	if w.ending != "" { // it only merges, and the compactor keeps that within the free space
		use = diskspace.Release
	} else if err := w.awaitSpace(ctx, expected); err != nil {
		return err
	}
	if err := w.cfg.Writer.AwaitSpace(ctx, use); err != nil {
		return err
	}

	began := time.Now()
	bytes, err := do()
	w.dir.Service.Space.Wrote(int(bytes))
	w.meter.Done(bytes)
	w.meter.Correct(expected, bytes)
	w.meter.Yield(time.Since(began))
	return err
}

// stepLogged is step for a change that goes through the journal, which accounts for the disk space itself.
func (w *worker) stepLogged(ctx context.Context, bytes uint64, submit func()) error {
	if err := w.meter.Admit(ctx, bytes); err != nil {
		return err
	}
	if err := w.awaitSpace(ctx, bytes); err != nil {
		return err
	}
	submit()
	w.meter.Done(bytes)
	return nil
}

// awaitSpace returns when the job may add the given bytes to the disk.
func (w *worker) awaitSpace(ctx context.Context, bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	checkUnchanged := func(ctx context.Context) error { return w.meter.Admit(ctx, 0) } // fails with errJobChanged
	return w.cfg.Writer.AwaitBackgroundSpace(ctx, w.dir.Service.Space, bytes, checkUnchanged)
}
