package events

import (
	"slices"
	"strings"
)

const (
	// CopyJobsMax is how many jobs of a directory's copy are kept.
	CopyJobsMax = 32
	// copyJobErrorMax bounds the reason that is kept of each, in bytes.
	copyJobErrorMax = 512
)

// OfCopy reports whether jobs of a type belong to one copy, and are no entries of a journal.
func (t JobType) OfCopy() bool { return t == JobFirstSync || t == JobResync || t == JobVerify }

// CopyJob is a first sync, a resync or a verification.
type CopyJob struct {
	Number  uint64  `json:"number"` // from 1, for each directory
	Type    JobType `json:"type"`
	Created Instant `json:"created"`
	// LacksPoint says of a resync that the old copy cannot go on: it lacks a restore point.
	LacksPoint bool `json:"lacks_point,omitempty"`
	// Decided says that the new copy is about to take the old one's place, or has.
	Decided bool `json:"decided,omitempty"`

	Ending JobEnding `json:"ending,omitempty"` // empty while it goes on
	Ended  Instant   `json:"ended,omitempty"`
	Bytes  uint64    `json:"bytes,omitempty"` // its size, as far as that was known at its end
	Error  string    `json:"error,omitempty"`
	Code   string    `json:"code,omitempty"` // of the error
}

// CopyJobsRecorded has the jobs of a site's copy of a directory, whichever node holds it. The stream keeps
// the newest of each directory.
type CopyJobsRecorded struct {
	Directory DirectoryID `json:"directory"`
	Jobs      []CopyJob   `json:"jobs"` // oldest first; all but the last have ended
	// CancelledRequest is the number of the newest request for a resync that a cancel has taken back.
	CancelledRequest uint64 `json:"cancelled_request,omitempty"`
	// CancelledAt is where the copy stood then: while it stands there it is not resynced by itself either.
	CancelledAt Position `json:"cancelled_at,omitempty"`
	At          Instant  `json:"at"`
}

// CopyJobsSubject is where the holder of a directory keeps the jobs of its copy. It matches none of the filters
// for commit positions, measures and the line of first syncs.
func CopyJobsSubject(id DirectoryID) string { return "tidemark.position." + string(id) + ".copy.jobs" }

// Kind implements [Fact].
func (*CopyJobsRecorded) Kind() string { return "copy_jobs_recorded" }

// Subject implements [Fact].
func (f *CopyJobsRecorded) Subject() string { return CopyJobsSubject(f.Directory) }

// Running returns the job that has not ended, nil if there is none.
func (f *CopyJobsRecorded) Running() *CopyJob {
	if n := len(f.Jobs); n > 0 && f.Jobs[n-1].Ending == "" {
		return &f.Jobs[n-1]
	}
	return nil
}

// Listed returns the jobs that go on, or have ended no more than [JobsKept] ago.
func (f *CopyJobsRecorded) Listed(now Instant) []CopyJob {
	return slices.DeleteFunc(slices.Clone(f.Jobs), func(j CopyJob) bool { return j.Ending != "" && now.Sub(j.Ended) > JobsKept })
}

// Begin adds a job while none is running, and forgets those that are listed no longer.
func (f *CopyJobsRecorded) Begin(t JobType, now Instant) {
	job := CopyJob{Number: 1, Type: t, Created: f.advance(now)}
	if n := len(f.Jobs); n > 0 {
		job.Number += f.Jobs[n-1].Number
	}
	jobs := append(f.Listed(now), job)
	f.Jobs = jobs[max(0, len(jobs)-CopyJobsMax):]
}

// End ends the job that is running. why may be empty.
func (f *CopyJobsRecorded) End(ending JobEnding, why string, now Instant) {
	job := f.Running()
	job.Ending, job.Ended = ending, f.advance(now)
	job.Error = strings.ToValidUTF8(why[:min(len(why), copyJobErrorMax)], "")
}

// advance returns the time of a change. It grows whatever the clocks of the nodes say, because it tells a turn
// that was noted from one that was not.
func (f *CopyJobsRecorded) advance(now Instant) Instant {
	f.At = max(now, f.At+1)
	return f.At
}
