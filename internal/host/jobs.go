package host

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
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

const (
	// jobPollInterval is how often an awaited job is polled, in addition to when an entry changes it.
	jobPollInterval = 250 * time.Millisecond
	// jobProgressInterval is how often its progress is reported.
	jobProgressInterval = time.Second
)

// Jobs serves requests about all jobs of a directory: those in its journal, those of this copy, its scrubs and
// its backups.
type Jobs struct {
	Catalog Catalog // its Store is nil while no copy is open
	// Current returns the current catalog, for handlers that outlive the copy. It may be nil.
	Current func() Catalog
	// Others returns the jobs that are not in the journal. It may be nil.
	Others func(ctx context.Context) ([]api.Job, error)
	// Scrubs lists and controls the scrubs. It may be nil.
	Scrubs *scrub.Scrubber
	// Backups lists and controls the backups, their restores and the clones that copy. It may be nil.
	Backups *backup.Runner
	// Control executes a command on another job (pause, cancel, ...). It is already checked against the job's state.
	Control func(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error)
	// Progress returns how many bytes of a job in the journal are done and left. ok is false before its work has begun.
	// Progress is nil unless this site runs the jobs.
	Progress func(id events.Position) (done, left uint64, ok bool)
}

// Handlers returns the handlers of JobList, JobInfo, JobWait and JobControl.
func (j Jobs) Handlers() []rpc.Handler {
	id := j.Catalog.ID
	return []rpc.Handler{
		rpc.On(api.HostSubject(id, api.JobList), j.list),
		rpc.On(api.HostSubject(id, api.JobInfo), j.Find),
		rpc.OnLong(api.HostSubject(id, api.JobWait), j.Wait),
		rpc.On(api.HostSubject(id, api.JobControl), func(ctx context.Context, r api.JobVerbRequest) (api.Job, error) {
			if !slices.Contains(events.JobVerbs(), r.Verb) {
				return api.Job{}, fault.New(fault.Usage, "unknown job verb %.40q", r.Verb)
			}
			job, err := j.Find(ctx, r.JobRequest)
			if err = cmp.Or(err, job.CheckVerb(r.Verb)); err != nil {
				return api.Job{}, err
			}
			if job.Type == events.JobScrub {
				return j.Scrubs.Control(ctx, job.ID, r)
			}
			if job.Backup != nil || job.Type == events.JobClone {
				return j.Backups.Control(job.ID, r)
			}
			return j.Control(ctx, job, r)
		}),
	}
}

// Open describes the jobs of the journal that are not concluded.
func (j Jobs) Open() []api.Job { return j.journalJobs(store.Job.Open) }

// journalJobs describes the journal's jobs that match, and are open or concluded within [events.JobsKept].
func (j Jobs) journalJobs(match func(store.Job) bool) (described []api.Job) {
	if j.Catalog.Store == nil {
		return nil
	}
	all, _ := j.Catalog.Store.Jobs().All()
	for _, job := range all {
		if (job.Open() || time.Since(job.Concluded.Time.Time()) <= events.JobsKept) && match(job) {
			described = append(described, j.Describe(job))
		}
	}
	return described
}

// scrubs returns the scrubs, and a channel that is closed when one changes.
func (j Jobs) scrubs() ([]api.Job, <-chan struct{}) {
	if j.Scrubs == nil {
		return nil, nil
	}
	return j.Scrubs.Jobs()
}

// backups is [Jobs.scrubs] for backups and their restores.
func (j Jobs) backups() ([]api.Job, <-chan struct{}) {
	if j.Backups == nil {
		return nil, nil
	}
	return j.Backups.Jobs()
}

// list returns the jobs of an image, given by a current or former name, or all jobs.
func (j Jobs) list(ctx context.Context, r api.ImageRequest) ([]api.Job, error) {
	if j.Current != nil {
		j.Catalog = j.Current()
	}
	if r.Image == "" {
		all := append([]api.Job{}, j.journalJobs(func(store.Job) bool { return true })...)
		if j.Others == nil {
			return all, nil
		}
		others, err := j.Others(ctx)
		scrubs, _ := j.scrubs()
		backups, _ := j.backups()
		all = append(all, slices.Concat(others, scrubs, backups)...)
		slices.SortStableFunc(all, byCreation)
		return all, err
	}
	if j.Catalog.Store == nil {
		return nil, fault.New(fault.NotReady, "the copy of %s here is not open", j.Catalog.Name)
	}
	image, err := j.Catalog.lookup(r.Image)
	all := j.journalJobs(func(job store.Job) bool {
		if err != nil {
			return job.Name == r.Image
		}
		return job.Involves(image.ID()) && job.Intent.Type != events.JobRestore
	})
	clones, _ := j.backups()
	clones = slices.DeleteFunc(clones, func(job api.Job) bool { return job.Image != r.Image })
	if all = append(all, clones...); len(all) > 0 {
		slices.SortStableFunc(all, byCreation)
		return all, nil
	}
	return []api.Job{}, err
}

func byCreation(a, b api.Job) int { return cmp.Compare(a.Created, b.Created) }

// Find returns the job that a request refers to. If several match, it prefers the newest that is not concluded.
func (j Jobs) Find(ctx context.Context, r api.JobRequest) (api.Job, error) {
	image := r.Image
	if r.ID != "" {
		image = ""
	}
	all, err := j.list(ctx, api.ImageRequest{Image: image})
	if err != nil {
		return api.Job{}, err
	}
	all = slices.DeleteFunc(all, func(job api.Job) bool {
		return r.ID != "" && job.ID != r.ID || r == api.JobRequest{} && job.Image != ""
	})
	if len(all) == 0 {
		name := j.Catalog.Name.String()
		if r.Image != "" {
			name = j.Catalog.Name.Join(r.Image)
		}
		return api.Job{}, fault.New(fault.NotFound, "%s has no job", name)
	}
	return preferredJob(all), nil
}

// preferredJob returns the newest job that is not concluded, or else the newest. An automatic scrub never hides a job
// of another type: a script that asks for the job it has started must get that one, also after it has ended.
func preferredJob(all []api.Job) api.Job {
	if slices.ContainsFunc(all, func(job api.Job) bool { return job.Type != events.JobScrub }) {
		all = slices.DeleteFunc(all, func(job api.Job) bool { return job.Automatic })
	}
	for _, job := range slices.Backward(all) {
		if job.State != events.JobIsConcluded {
			return job
		}
	}
	return all[len(all)-1]
}

// Wait blocks until a job is concluded or needs a command to continue.
func (j Jobs) Wait(ctx context.Context, r api.JobRequest, onProgress func(rpc.Progress)) (api.Job, error) {
	for reported := (time.Time{}); ; {
		var changed <-chan struct{}
		if j.Catalog.Store != nil {
			_, changed = j.Catalog.Store.Jobs().All()
		}
		_, scrubChanged := j.scrubs()
		_, backupChanged := j.backups()
		job, err := j.Find(ctx, r)
		if err != nil || job.State == events.JobIsConcluded || job.State.Takes(events.JobPivot) || job.State.Takes(events.JobResume) {
			return job, err
		}
		if r.ID = job.ID; time.Since(reported) >= jobProgressInterval {
			reported = time.Now()
			onProgress(rpc.Progress{Bytes: job.Cur, BytesTotal: job.End})
		}
		select {
		case <-changed:
		case <-scrubChanged:
		case <-backupChanged:
		case <-wait.After(jobPollInterval):
		case <-ctx.Done():
			return job, fault.New(fault.NotReady, "stopped waiting for the job: %w", ctx.Err())
		}
	}
}

// Describe describes a job of the journal.
func (j Jobs) Describe(job store.Job) api.Job {
	out := api.Job{
		ID: job.ID().String(), Name: j.Catalog.Name.String(), Image: job.Name, Type: job.Intent.Type, State: job.State(),
		Ready: job.ServesParentReads(), Bandwidth: job.Intent.Bandwidth, Error: job.Error, Code: job.Code, OnError: job.Intent.OnError,
		Base: job.Base, Top: job.Top, Kept: job.Kept, Moment: job.Intent.Moment, Created: job.Created.Time, Ended: job.Concluded.Time,
	}
	if job.Name != "" {
		out.Name = j.Catalog.Name.Join(job.Name)
	}
	if job.Ready != (store.JobTransition{}) {
		out.ReadyAt = &job.Ready.Position
	}
	if !job.Open() {
		out.Ending = job.Ending
	}
	done, left := job.Done, job.Intent.Bytes-min(job.Done, job.Intent.Bytes)
	if j.Progress != nil && job.Open() {
		if d, l, ok := j.Progress(job.ID()); ok {
			done, left = d, l
		} else if out.State == events.JobIsRunning {
			out.State = events.JobIsCreated
		}
	}
	out.Cur, out.End = done, done+max(left, 1) // Cur == End would suggest that the job is ready
	if out.Ready || !job.Open() && job.Ending != events.JobCancelled && job.Ending != events.JobFailed {
		out.End = max(done, job.Intent.Bytes)
		out.Cur = out.End
	}
	return out
}

// CopyJobs lists this site's first syncs, resyncs and verifications, oldest first, for the directory's primary. None
// runs at a primary, so it first ends a job that the promotion interrupted.
func (d *Directory) CopyJobs(ctx context.Context) ([]api.Job, error) {
	d.copyJobs.Lock()
	defer d.copyJobs.Unlock()
	record, err := d.LoadCopyJobs(ctx)
	if err != nil {
		return nil, err
	}
	if job := record.Running(); job != nil {
		ending, why := events.JobCancelled, "the copy was promoted"
		if job.Decided || job.Type == events.JobFirstSync { // only a complete copy is promoted
			ending, why = events.JobCompleted, ""
		}
		record.End(ending, why, events.InstantOf(time.Now()))
		if err := d.RecordCopyJobs(ctx, record); err != nil {
			return nil, err
		}
	}
	return d.DescribeCopyJobs(record), nil
}

// LoadCopyJobs returns the stored job record of this site's copy.
func (d *Directory) LoadCopyJobs(ctx context.Context) (*events.CopyJobsRecorded, error) {
	m, err := d.Service.Bus.Last(ctx, events.StreamPositions, events.CopyJobsSubject(d.ID))
	if errors.Is(err, bus.ErrNotFound) {
		return &events.CopyJobsRecorded{Directory: d.ID}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("jobs of %s: %w", d.Name, err)
	}
	fact, err := events.Unmarshal(m.Data)
	record, ok := fact.(*events.CopyJobsRecorded)
	if !ok { // an unreadable record must not stop the copy from following
		d.Log.Warn("the jobs of this site's copy cannot be read, and are forgotten", "error", err)
		return &events.CopyJobsRecorded{Directory: d.ID}, nil
	}
	return record, nil
}

// RecordCopyJobs stores the job record of this site's copy, and emits its new lifecycle events.
func (d *Directory) RecordCopyJobs(ctx context.Context, record *events.CopyJobsRecorded) error {
	if err := d.Token.Publish(ctx, record); err != nil {
		return fmt.Errorf("record the jobs of %s: %w", d.Name, err)
	}
	d.EmitCopyJobEvents(record)
	return nil
}

// EmitCopyJobEvents emits the missing lifecycle events of the newest jobs: the process that stored the record may have
// died before emitting them. One record ends at most one job and begins another.
func (d *Directory) EmitCopyJobEvents(record *events.CopyJobsRecorded) {
	jobs := record.Listed(events.InstantOf(time.Now()))
	for _, job := range jobs[max(0, len(jobs)-2):] {
		d.EmitOnce("", events.JobBegan, events.Mark{}, job.Created, string(job.Type))
		if job.Ending == "" {
			continue
		}
		detail := fmt.Sprintf("%s: %s", job.Ending, job.Type)
		if job.Error != "" {
			detail += ": " + job.Error
		}
		d.EmitOnce("", events.JobEnded, events.Mark{}, job.Ended, detail)
	}
}

// DescribeCopyJobs describes the listed jobs. Only the worker of a running job has its progress.
func (d *Directory) DescribeCopyJobs(record *events.CopyJobsRecorded) []api.Job {
	var all []api.Job
	for _, job := range record.Listed(events.InstantOf(time.Now())) {
		described := api.Job{
			ID: fmt.Sprintf("%s-%d", job.Type, job.Number), Name: d.Name.String(), Type: job.Type,
			State: events.JobIsRunning, Ending: job.Ending, End: max(job.Bytes, 1),
			Error: job.Error, Code: fault.Code(job.Code), Created: job.Created, Ended: job.Ended,
		}
		switch {
		case job.Ending == events.JobCompleted:
			described.State, described.Cur = events.JobIsConcluded, described.End
		case job.Ending != "":
			described.State = events.JobIsConcluded
		case job.Decided:
			described.State = events.JobIsFinalizing
		}
		all = append(all, described)
	}
	return all
}
