package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// Jobs is the [tidemark/internal/job.Source] of the jobs in a directory's journal, and of those of this site's copy.
// [Jobs.Open] and [Jobs.Describe] need only the catalog.
type Jobs struct {
	Catalog Catalog // its Store is nil while no copy is open
	// Current returns the current catalog, for handlers that outlive the copy. It may be nil.
	Current func() Catalog
	// OfCopy returns the first syncs, resyncs and verifications.
	OfCopy func(ctx context.Context) ([]api.Job, error)
	// Execute executes a verb (pause, cancel, ...), which is already checked against the job's state.
	Execute func(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error)
	// Progress returns how many bytes of a job in the journal are done and left. ok is false before its work has begun.
	// Progress is nil unless this site runs the jobs.
	Progress func(id events.Position) (done, left uint64, ok bool)
}

// Open describes the jobs of the journal that are not concluded.
func (j Jobs) Open() []api.Job { return j.journalJobs(store.Job.Open) }

// journalJobs describes the jobs that are recorded in the journal and that satisfy match. It omits jobs that were
// concluded more than [events.JobsKept] ago.
func (j Jobs) journalJobs(match func(store.Job) bool) (described []api.Job) {
	if j.Catalog.Store == nil {
		return nil
	}
	all, _ := j.Catalog.Store.Jobs().All()
	for _, job := range all {
		listed := job.Open() || time.Since(job.Concluded.Time.Time()) <= events.JobsKept
		if listed && match(job) {
			described = append(described, j.Describe(job))
		}
	}
	return described
}

// List returns the jobs of the image that has or had the given name. If name is empty, it returns all jobs, including
// the syncs and verifications of this site's copy. changed is closed when the journal's jobs change, and is nil while
// no copy is open.
func (j Jobs) List(ctx context.Context, name string) (_ []api.Job, changed <-chan struct{}, _ error) {
	if j.Current != nil {
		j.Catalog = j.Current()
	}
	if j.Catalog.Store != nil {
		_, changed = j.Catalog.Store.Jobs().All()
	}
	if name == "" {
		all := j.journalJobs(func(store.Job) bool { return true })
		ofCopy, err := j.OfCopy(ctx)
		return append(all, ofCopy...), changed, err
	}
	if j.Catalog.Store == nil {
		return nil, nil, fault.New(fault.NotReady, "the copy of %s here is not open", j.Catalog.Name)
	}
	image, err := j.Catalog.lookup(name)
	if err != nil { // a removed or renamed image may still have jobs under that name
		return j.journalJobs(func(job store.Job) bool { return job.Name == name }), changed, err
	}
	// A restore involves every image, but it is a job of the whole directory.
	ofImage := func(job store.Job) bool { return job.Involves(image.ID()) && job.Intent.Type != events.JobRestore }
	return j.journalJobs(ofImage), changed, nil
}

// Control calls Execute.
func (j Jobs) Control(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	return j.Execute(ctx, job, r)
}

// Describe converts a job that is recorded in the journal to the form of the API. The result shows the job's progress
// as Cur of End bytes.
func (j Jobs) Describe(job store.Job) api.Job {
	out := api.Job{
		ID: job.ID().String(), Name: j.Catalog.Name.String(), Image: job.Name, Type: job.Intent.Type, State: job.State(),
		Ready: job.ServesParentReads(), Bandwidth: job.Intent.Bandwidth, Error: prose.Read(job.Error), Code: job.Code, OnError: job.Intent.OnError,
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

	done := job.Done
	left := job.Intent.Bytes - min(job.Done, job.Intent.Bytes)
	if j.Progress != nil && job.Open() {
		if workDone, workLeft, ok := j.Progress(job.ID()); ok {
			done = workDone
			left = workLeft
		} else if out.State == events.JobIsRunning {
			// The journal says that the job runs, but its work has not begun here.
			out.State = events.JobIsCreated
		}
	}
	out.Cur = done
	out.End = done + max(left, 1) // Cur == End would suggest that the job is ready
	succeeded := !job.Open() && job.Ending != events.JobCancelled && job.Ending != events.JobFailed
	if out.Ready || succeeded {
		out.End = max(done, job.Intent.Bytes)
		out.Cur = out.End
	}
	return out
}

// CopyJobs lists this site's first syncs, resyncs and verifications, oldest first. It is called where the directory is
// primary. No such job runs at a primary, so a job that is still recorded as running was interrupted by the promotion.
// CopyJobs first records the end of that job.
func (d *Directory) CopyJobs(ctx context.Context) ([]api.Job, error) {
	d.copyJobs.Lock()
	defer d.copyJobs.Unlock()
	record, err := d.LoadCopyJobs(ctx)
	if err != nil {
		return nil, err
	}
	if job := record.Running(); job != nil {
		ending, why := events.JobCancelled, "the copy was promoted"
		// Decided means that a resync's new copy was about to replace the old copy.
		if job.Decided || job.Type == events.JobFirstSync { // only a complete copy is promoted
			ending = events.JobCompleted
			why = ""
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

// EmitCopyJobEvents emits the missing lifecycle events for the beginning and end of the copy's syncs and verifications.
// Events may be missing because the process that stored the record died before emitting them. Only the last two jobs
// are checked, because one update of the record ends at most one job and begins another.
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

// DescribeCopyJobs converts the recorded syncs and verifications of this site's copy to the form of the API. A running
// job is shown without progress, because only its worker knows the progress.
func (d *Directory) DescribeCopyJobs(record *events.CopyJobsRecorded) []api.Job {
	var all []api.Job
	for _, job := range record.Listed(events.InstantOf(time.Now())) {
		described := api.Job{
			ID: fmt.Sprintf("%s-%d", job.Type, job.Number), Name: d.Name.String(), Type: job.Type,
			State: events.JobIsRunning, Ending: job.Ending, End: max(job.Bytes, 1),
			Error: prose.Read(job.Error), Code: fault.Code(job.Code), Created: job.Created, Ended: job.Ended,
		}
		switch {
		case job.Ending == events.JobCompleted:
			described.State = events.JobIsConcluded
			described.Cur = described.End
		case job.Ending != "":
			described.State = events.JobIsConcluded
		case job.Decided:
			described.State = events.JobIsFinalizing
		}
		all = append(all, described)
	}
	return all
}
