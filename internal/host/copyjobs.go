package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// CopyJobs lists this site's first syncs, resyncs and verifications, oldest first, for the directory's primary. None
// runs at a primary, so it first ends a job that the promotion interrupted.
func (d *Directory) CopyJobs(ctx context.Context) ([]api.Job, error) {
	d.copyJobs.Lock()
	defer d.copyJobs.Unlock()
	record, err := d.RecallCopyJobs(ctx)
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
func (d *Directory) RecallCopyJobs(ctx context.Context) (*events.CopyJobsRecorded, error) {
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
	if err := d.Tenure.Publish(ctx, record); err != nil {
		return fmt.Errorf("record the jobs of %s: %w", d.Name, err)
	}
	d.NoteCopyJobs(record)
	return nil
}

// EmitCopyJobEvents emits the missing lifecycle events of the newest jobs: the process that stored the record may have
// died before emitting them. One record ends at most one job and begins another.
func (d *Directory) NoteCopyJobs(record *events.CopyJobsRecorded) {
	jobs := record.Listed(events.InstantOf(time.Now()))
	for _, job := range jobs[max(0, len(jobs)-2):] {
		d.NoteOnce("", events.JobBegan, events.Mark{}, job.Created, string(job.Type))
		if job.Ending == "" {
			continue
		}
		detail := fmt.Sprintf("%s: %s", job.Ending, job.Type)
		if job.Error != "" {
			detail += ": " + job.Error
		}
		d.NoteOnce("", events.JobEnded, events.Mark{}, job.Ended, detail)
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
