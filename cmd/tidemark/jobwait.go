package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
)

const (
	// jobSilenceTimeout is how long to wait for a progress report, which the host sends every second, before resending the
	// request: another host may have taken over.
	jobSilenceTimeout = 3 * time.Second
	// jobPollInterval is the pause between two requests about a job whose state has not changed.
	jobPollInterval = 250 * time.Millisecond
)

// awaitJob waits until a job is ready or concluded, and shows its progress. It returns an error if the job has failed
// or an error has paused it. --timeout bounds the time without a progress report, so ctx should have no deadline.
func (c *cli) awaitJob(ctx context.Context, s *Client, d api.Directory, job api.Job) (api.Job, error) {
	return followJob(ctx, c, s, d, job, events.JobIsReady, events.JobIsStandby, events.JobIsConcluded)
}

// followJob is awaitJob with a choice of the states to wait for.
func followJob(ctx context.Context, c *cli, s *Client, d api.Directory, job api.Job, until ...events.JobState) (api.Job, error) {
	bar := c.Progress()
	defer bar.End()
	ok := time.Now()
	onProgress := func(p rpc.Progress) {
		if ok = time.Now(); p.BytesTotal > 0 {
			bar.Update(p.Bytes, p.BytesTotal)
		}
	}
	for jobError(job) == nil && !slices.Contains(until, job.State) {
		stage := jobTitle(job)
		if job.State != events.JobIsCreated && job.State != events.JobIsRunning {
			stage += " is " + string(job.State)
		}
		if stage != bar.Stage() {
			bar.Begin(stage)
		} else {
			wait.Sleep(ctx, jobPollInterval)
		}
		now, err := CallLongOnce[api.Job](ctx, s, d, min(c.timeout, jobSilenceTimeout), api.JobWait, api.JobRequest{Image: job.Image, ID: job.ID}, onProgress)
		switch {
		case err == nil:
			job, ok = now, time.Now()
		case ctx.Err() != nil:
			return job, stillRunningError(job, errors.New("interrupted"))
		case !isTransient(err):
			return job, err
		case time.Since(ok) >= c.timeout:
			if fault.CodeOf(err) == fault.Timeout && !IsNoResponder(err) { // the original error is about subjects and buffers
				err = fault.New(fault.Timeout, "the holder of directory %s has said nothing for %s", d.Name, c.timeout)
			}
			return job, stillRunningError(job, err)
		}
	}
	if bar.Stage() != "" && job.End > 0 {
		bar.Update(job.Cur, job.End)
	}
	return job, jobError(job)
}

// isTransient reports whether an error may go away when the directory is reopened, on this node or another. A closing
// host may return whatever error ended its work.
func isTransient(err error) bool {
	return !slices.Contains([]fault.Code{fault.NotFound, fault.Usage, fault.Denied, fault.VersionMismatch}, fault.CodeOf(err))
}

// stillRunningError wraps the reason why the wait has ended, and adds that the job continues.
func stillRunningError(job api.Job, why error) error {
	return fmt.Errorf("%w; %s goes on: see `%s`", why, jobTitle(job), hints.Command("job", "info", job.Name))
}

// jobError returns the error that made a job fail or pause, or nil.
func jobError(job api.Job) error {
	code := cmp.Or(job.Code, fault.Internal)
	switch {
	case job.Ending == events.JobFailed:
		return fault.New(code, "%s has failed: %s", jobTitle(job), job.Error)
	case job.Troubled():
		return fault.New(code, "%s is paused by an error: %s; go on with `%s`, or end it with `%s`", jobTitle(job), job.Error,
			hints.Command("job", "resume", job.Name), hints.Command("job", "cancel", job.Name))
	}
	return nil
}

// awaitSuccess is awaitJob, but also returns an error if the job is cancelled or abandoned.
func awaitSuccess(ctx context.Context, c *cli, s *Client, d api.Directory, job api.Job) (api.Job, error) {
	job, err := c.awaitJob(ctx, s, d, job)
	if err == nil && (job.Ending == events.JobCancelled || job.Ending == events.JobAbandoned) {
		err = fmt.Errorf("%s was %s", jobTitle(job), job.Ending)
	}
	return job, err
}

func jobTitle(job api.Job) string { return fmt.Sprintf("job %s of %s", job.Type, job.Name) }
