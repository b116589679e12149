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

// limit is a [job.LimitFunc]: it returns the job's current bandwidth and whether the job is paused, and a channel that
// is closed when they may have changed. It returns [errJobChanged] if the job's outcome has changed since the work
// began, as after a cancel.
func (w *worker) limit() (job.Limit, <-chan struct{}, error) {
	_, changed := w.store.Jobs().All()
	j, ok := w.store.Jobs().Get(w.id)
	if !ok || j.Ending != w.ending {
		return job.Limit{}, nil, errJobChanged
	}
	if j.Ending == events.JobCancelled || j.Ending == events.JobFailed {
		j.Intent.Bandwidth = 0 // no limit: the job is being undone, and clients may have to wait until that is finished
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

// step does one piece of a job's copying. It waits until the bandwidth limit allows the expected number of bytes and
// the disk has space. It then calls do, which returns the bytes that it has copied, and counts them as progress.
func (w *worker) step(ctx context.Context, expected uint64, do func() (uint64, error)) error {
	if err := w.meter.Admit(ctx, expected); err != nil {
		return err
	}
	use := diskspace.Data
	if w.ending != "" { // a job with a decided outcome only merges layers, which the compactor keeps within the free space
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

// stepLogged does one piece of a job's work that goes through the journal. It waits until the bandwidth limit allows
// the bytes and the disk has space, calls submit, and counts the bytes as progress. It does not record the use of disk
// space, because the journal's writer does that.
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
