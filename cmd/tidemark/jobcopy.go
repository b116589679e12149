package main

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// settingPollsMax and settingPollInterval bound the wait for a setting to reach the host. The wait is bounded because
// another client may change the setting back.
const (
	settingPollsMax     = 250
	settingPollInterval = 20 * time.Millisecond
)

// controlCopyJob sends a verb to a first sync, a resync or a verification. Pause, resume and limit change the same
// settings as `mirror pause`, `mirror resume` and `mirror set`, so they outlast the job.
func controlCopyJob(ctx context.Context, s *Client, d api.Directory, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	if err := job.Take(r.Verb); err != nil {
		return api.Job{}, err
	}
	r.JobRequest = api.JobRequest{ID: job.ID}
	settings := api.MirrorSettings{DirectoryName: events.DirectoryName{Pool: d.Pool, Path: d.Path}}
	paused := r.Verb == events.JobPause
	arrived := func() bool { return (job.State == events.JobIsPaused) == paused }
	switch r.Verb {
	case events.JobPause, events.JobResume:
		settings.Paused = &paused
	case events.JobLimit:
		settings.Limit = &r.Bandwidth
		arrived = func() bool { return job.Bandwidth == r.Bandwidth }
	default:
		return CallHostRetry[api.Job](ctx, s, d, api.JobSay, r)
	}
	if _, err := Call[api.Directory](ctx, s, api.MirrorSet, settings); err != nil {
		return api.Job{}, err
	}
	for range settingPollsMax {
		var err error
		job, err = CallHostRetry[api.Job](ctx, s, d, api.JobInfo, r.JobRequest)
		if err != nil || job.Ending != "" || arrived() {
			return job, err
		}
		wait.Sleep(ctx, settingPollInterval)
	}
	return job, nil
}
