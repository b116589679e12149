package job

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// pollInterval is how often an awaited job is polled, in addition to when its source reports a change.
	pollInterval = 250 * time.Millisecond
	// progressInterval is how often its progress is reported.
	progressInterval = time.Second
)

// Source has some of a directory's jobs.
type Source interface {
	// List returns the jobs of an image, or all jobs if image is empty. changed, which may be nil, is closed when one
	// changes its state.
	List(ctx context.Context, image string) (_ []api.Job, changed <-chan struct{}, _ error)
	// Control executes a verb, such as pause or cancel, on a job that accepted it when it was listed.
	Control(ctx context.Context, j api.Job, r api.JobVerbRequest) (api.Job, error)
}

// Table serves the requests about all jobs of a directory.
type Table struct {
	ID      events.DirectoryID
	Name    events.DirectoryName
	Sources []Source
}

// Handlers returns the handlers of JobList, JobInfo, JobWait and JobControl.
func (t Table) Handlers() []rpc.Handler {
	return []rpc.Handler{
		api.JobList.Handle(t.ID, t.list),
		api.JobInfo.Handle(t.ID, t.Find),
		api.JobWait.HandleLong(t.ID, t.Wait),
		api.JobControl.Handle(t.ID, t.control),
	}
}

// row is a job with its source, and that source's channel from [Source.List].
type row struct {
	api.Job
	source  Source
	changed <-chan struct{}
}

// rows collects the jobs of an image from all sources, oldest first. If image is empty, it collects all jobs. A
// source's error that the image does not exist is returned only if no other source has a job for the image.
func (t Table) rows(ctx context.Context, image string) (all []row, _ error) {
	var unknown error // an image that is gone, or is not made yet, may have jobs
	for _, source := range t.Sources {
		jobs, changed, err := source.List(ctx, image)
		if image != "" && fault.CodeOf(err) == fault.NotFound {
			unknown = err
		} else if err != nil {
			return nil, err
		}
		for _, j := range jobs {
			all = append(all, row{Job: j, source: source, changed: changed})
		}
	}
	if len(all) == 0 {
		return nil, unknown
	}
	slices.SortStableFunc(all, func(a, b row) int { return cmp.Compare(a.Created, b.Created) })
	return all, nil
}

func (t Table) list(ctx context.Context, r api.ImageRequest) ([]api.Job, error) {
	rows, err := t.rows(ctx, r.Image)
	jobs := make([]api.Job, len(rows))
	for i := range rows {
		jobs[i] = rows[i].Job
	}
	return jobs, err
}

// Find returns the job that a request refers to. If several match, it prefers the newest that is not concluded.
func (t Table) Find(ctx context.Context, r api.JobRequest) (api.Job, error) {
	found, err := t.find(ctx, r)
	return found.Job, err
}

// find returns the job that a request selects by its ID or else by its image, together with the job's source. An empty
// request selects among the jobs that concern the directory as a whole, and not a single image. If several jobs match,
// [preferredJob] chooses.
func (t Table) find(ctx context.Context, r api.JobRequest) (row, error) {
	image := r.Image
	if r.ID != "" {
		image = ""
	}
	all, err := t.rows(ctx, image)
	if err != nil {
		return row{}, err
	}
	all = slices.DeleteFunc(all, func(j row) bool {
		otherID := r.ID != "" && j.ID != r.ID
		unwantedImage := r == api.JobRequest{} && j.Image != ""
		return otherID || unwantedImage
	})
	if len(all) == 0 {
		name := t.Name.String()
		if r.Image != "" {
			name = t.Name.Join(r.Image)
		}
		return row{}, fault.New(fault.NotFound, "%s has no job", name)
	}
	return preferredJob(all), nil
}

// preferredJob chooses among jobs that are sorted oldest first. It returns the newest job that is not concluded, or
// else the newest job. If there is any job other than a scrub, automatic jobs are ignored. Otherwise an automatic scrub
// could hide the job that a script has started and now asks for, even after that job has ended.
func preferredJob(all []row) row {
	if slices.ContainsFunc(all, func(job row) bool { return job.Type != events.JobScrub }) {
		all = slices.DeleteFunc(all, func(job row) bool { return job.Automatic })
	}
	for _, job := range slices.Backward(all) {
		if job.State != events.JobIsConcluded {
			return job
		}
	}
	return all[len(all)-1]
}

// Wait blocks until a job is concluded or needs a command to continue.
func (t Table) Wait(ctx context.Context, r api.JobRequest, onProgress func(rpc.Progress)) (api.Job, error) {
	var reported time.Time
	for {
		j, err := t.find(ctx, r)
		if err != nil {
			return j.Job, err
		}
		needsCommand := j.State.Takes(events.JobPivot) || j.State.Takes(events.JobResume)
		if j.State == events.JobIsConcluded || needsCommand {
			return j.Job, nil
		}
		r.ID = j.ID // so that a newer job does not take its place
		if time.Since(reported) >= progressInterval {
			reported = time.Now()
			onProgress(rpc.Progress{Bytes: j.Cur, BytesTotal: j.End})
		}
		select {
		case <-j.changed:
		case <-wait.After(pollInterval):
		case <-ctx.Done():
			return j.Job, fault.New(fault.NotReady, "stopped waiting for the job: %w", ctx.Err())
		}
	}
}

func (t Table) control(ctx context.Context, r api.JobVerbRequest) (api.Job, error) {
	if !slices.Contains(events.JobVerbs(), r.Verb) {
		return api.Job{}, fault.New(fault.Usage, "unknown job verb %.40q", r.Verb)
	}
	j, err := t.find(ctx, r.JobRequest)
	if err != nil {
		return api.Job{}, err
	}
	if err := j.CheckVerb(r.Verb); err != nil {
		return api.Job{}, err
	}
	return j.source.Control(ctx, j.Job, r)
}
