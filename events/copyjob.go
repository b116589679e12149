package events

import (
	"slices"
	"strings"
)

const (
	// CopyJobsMax is how many jobs of a directory's copy are retained.
	CopyJobsMax = 32
	// copyJobErrorMax limits the error text that is stored for each job, in bytes.
	copyJobErrorMax = 512
)

// OfCopy reports whether jobs of this type belong to one copy. Such jobs are not entries of the journal.
func (t JobType) OfCopy() bool { return t == JobFirstSync || t == JobResync || t == JobVerify }

// CopyJob is a first sync, a resync or a verification.
type CopyJob struct {
	Number  uint64  `json:"number"` // from 1, for each directory
	Type    JobType `json:"type"`
	Created Instant `json:"created"`
	// LacksPoint is set for a resync whose old copy cannot continue, because it lacks a restore point.
	LacksPoint bool `json:"lacks_point,omitempty"`
	// Decided is set once the new copy is about to replace the old one.
	Decided bool `json:"decided,omitempty"`

	Ending JobEnding `json:"ending,omitempty"` // empty while the job runs
	Ended  Instant   `json:"ended,omitempty"`
	Bytes  uint64    `json:"bytes,omitempty"` // the job's size, as far as it was known at the end
	Error  string    `json:"error,omitempty"`
	Code   string    `json:"code,omitempty"` // of the error
}

// CopyJobsRecorded lists the jobs of a site's copy of a directory, regardless of the node that hosts it. The stream
// retains the newest one of each directory.
type CopyJobsRecorded struct {
	Directory DirectoryID `json:"directory"`
	Jobs      []CopyJob   `json:"jobs"` // oldest first; all but the last have ended
	// CancelledRequest is the number of the newest resync request that was cancelled.
	CancelledRequest uint64 `json:"cancelled_request,omitempty"`
	// CancelledAt is the copy's position at that time. While the copy stays there, it is not resynced automatically
	// either.
	CancelledAt Position `json:"cancelled_at,omitempty"`
	At          Instant  `json:"at"`
}

// CopyJobsSubject returns the subject on which a directory's host records the jobs of its copy. It matches none of the
// filters for commit positions, measurements and the queue of first syncs.
func CopyJobsSubject(id DirectoryID) string { return "tidemark.position." + string(id) + ".copy.jobs" }

// Kind implements [Fact].
func (*CopyJobsRecorded) Kind() string { return "copy_jobs_recorded" }

// Subject implements [Fact].
func (f *CopyJobsRecorded) Subject() string { return CopyJobsSubject(f.Directory) }

// Running returns the job that has not ended, or nil.
func (f *CopyJobsRecorded) Running() *CopyJob {
	if n := len(f.Jobs); n > 0 && f.Jobs[n-1].Ending == "" {
		return &f.Jobs[n-1]
	}
	return nil
}

// Listed returns the jobs that are running, or that ended at most [JobsKept] ago.
func (f *CopyJobsRecorded) Listed(now Instant) []CopyJob {
	return slices.DeleteFunc(slices.Clone(f.Jobs), func(j CopyJob) bool { return j.Ending != "" && now.Sub(j.Ended) > JobsKept })
}

// Begin adds a job, and drops the jobs that are no longer listed. No job may be running.
func (f *CopyJobsRecorded) Begin(t JobType, now Instant) {
	job := CopyJob{Number: 1, Type: t, Created: f.advance(now)}
	if n := len(f.Jobs); n > 0 {
		job.Number += f.Jobs[n-1].Number
	}
	jobs := append(f.Listed(now), job)
	f.Jobs = jobs[max(0, len(jobs)-CopyJobsMax):]
}

// End ends the running job. why is the error text, and may be empty.
func (f *CopyJobsRecorded) End(ending JobEnding, why string, now Instant) {
	job := f.Running()
	job.Ending, job.Ended = ending, f.advance(now)
	job.Error = strings.ToValidUTF8(why[:min(len(why), copyJobErrorMax)], "")
}

// advance returns the timestamp for a change. It increases even if the nodes' clocks disagree, because it is used to
// decide whether the lifecycle event for a change has been published.
func (f *CopyJobsRecorded) advance(now Instant) Instant {
	f.At = max(now, f.At+1)
	return f.At
}
