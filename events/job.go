package events

import (
	"slices"
	"strings"
	"time"
)

// JobType is the kind of work that a job does.
type JobType string

// Jobs on images, which are recorded as entries of their directory's journal.
const (
	JobCommit       JobType = "commit"        // merges layers that snapshots have closed
	JobActiveCommit JobType = "active-commit" // replaces a parent by its clone
	JobFlatten      JobType = "flatten"       // copies into a clone the data that it reads from its parent
	JobRestore      JobType = "restore"       // resets a directory to a point in time
)

// Jobs of one copy, which are recorded as facts of its site.
const (
	JobFirstSync JobType = "first-sync"
	JobResync    JobType = "resync"
	JobVerify    JobType = "verify"
)

// JobScrub reads all copies of a directory at one site. It is recorded only with those copies' files.
const JobScrub JobType = "scrub"

// Jobs between a directory and a backup repository. They are recorded only with the files of the copy that runs them.
const (
	JobBackup        JobType = "backup"
	JobBackupRestore JobType = "backup-restore"
)

// JobClone copies a snapshot into a new image. It is recorded only with the files of the copy that it fills.
const JobClone JobType = "clone"

// JobState is the state of a job.
type JobState string

// The states of a job.
const (
	JobIsCreated    JobState = "created"    // it cannot start its work yet
	JobIsRunning    JobState = "running"    // it is working; a cancel would undo all its changes
	JobIsPaused     JobState = "paused"     // by request, or by an error
	JobIsReady      JobState = "ready"      // parent and clone have the same content; it waits for a decision
	JobIsStandby    JobState = "standby"    // paused while ready
	JobIsFinalizing JobState = "finalizing" // its outcome is decided, and the remaining data is being merged
	JobIsAborting   JobState = "aborting"   // its changes are being undone
	JobIsConcluded  JobState = "concluded"  // it has a [JobEnding]
)

// JobEnding is how a job has ended.
type JobEnding string

// The endings of a job.
const (
	JobCompleted JobEnding = "completed" // it finished without a request
	JobPivoted   JobEnding = "pivoted"   // the clone has the parent's names and snapshots
	JobStopped   JobEnding = "stopped"   // cancelled when ready: the parent has the clone's content as of the cancel
	JobAbandoned JobEnding = "abandoned" // cancelled by force when ready: the parent has the clone's content as of ready
	JobCancelled JobEnding = "cancelled" // cancelled before it was ready: nothing has changed
	JobFailed    JobEnding = "failed"    // ended by an error: nothing has changed
)

// JobVerb is a command to a job.
type JobVerb string

// The verbs.
const (
	JobPivot  JobVerb = "pivot"
	JobCancel JobVerb = "cancel"
	JobPause  JobVerb = "pause"
	JobResume JobVerb = "resume"
	JobLimit  JobVerb = "limit"
)

// JobStates returns all states, in the order in which a job passes through them.
func JobStates() []JobState {
	return []JobState{JobIsCreated, JobIsRunning, JobIsPaused, JobIsReady, JobIsStandby, JobIsFinalizing, JobIsAborting, JobIsConcluded}
}

// JobVerbs returns all verbs.
func JobVerbs() []JobVerb { return []JobVerb{JobPivot, JobCancel, JobPause, JobResume, JobLimit} }

// Takes reports whether a job in this state accepts a verb, which is a command such as pause or cancel. A job in a
// state that is not listed accepts none. docs/reference/jobs.md has the same table.
func (s JobState) Takes(verb JobVerb) bool {
	verbs := map[JobState][]JobVerb{
		JobIsCreated:    {JobCancel, JobPause, JobLimit},
		JobIsRunning:    {JobCancel, JobPause, JobLimit},
		JobIsPaused:     {JobCancel, JobResume, JobLimit},
		JobIsReady:      {JobPivot, JobCancel, JobPause, JobLimit},
		JobIsStandby:    {JobPivot, JobCancel, JobResume, JobLimit},
		JobIsFinalizing: {JobLimit},
	}
	return slices.Contains(verbs[s], verb)
}

// ErrorPolicy is what a job does when a read or a write fails.
type ErrorPolicy string

// The error policies.
const (
	OnErrorReport ErrorPolicy = "report" // it fails
	OnErrorStop   ErrorPolicy = "stop"   // it pauses
	OnErrorRetry  ErrorPolicy = "retry"  // it retries a few times, and then fails
)

// ErrorPolicies returns all error policies, the default first.
func ErrorPolicies() []ErrorPolicy { return []ErrorPolicy{OnErrorReport, OnErrorStop, OnErrorRetry} }

// JobsKept is how long a job stays listed after it has ended.
const JobsKept = 7 * 24 * time.Hour

// The job events below and the events of history.go are intents of operations, like those of operation.go. Their
// entries carry no versions: each names the job or the restore point that it continues. A job or restore point is
// identified by the position of the entry that created it.

// JobCreated records that a job has begun. It has changed nothing yet. A restore sets one restore point here, and
// another one when it is concluded.
type JobCreated struct {
	Type  JobType
	Image ImageID // 0 for a restore
	// Base and Top are the snapshots that closed the lowest and the highest layer that a commit merges.
	Base, Top SnapshotID
	// Delete removes the clone's parent snapshot at the pivot, unless something else needs it.
	Delete    bool
	Bandwidth uint64 // bytes per second; 0: no limit
	OnError   ErrorPolicy
	Bytes     uint64   // an estimate of the data to copy
	Moment    Position // the point in time that a restore goes back to
}

// JobChanged records new settings of a job.
type JobChanged struct {
	Job       Position
	Paused    bool
	Bandwidth uint64
	// Code and Error describe the error that paused the job. They are empty if a request did.
	Code, Error string
}

// JobBecameReady records that an active commit is ready: the clone's parent is based on the clone's layers, and has the
// same content. If Keep is set, the parent's previous content remains as a snapshot with the name Keep and the ID
// Snapshot.
type JobBecameReady struct {
	Job      Position
	Keep     string
	Snapshot SnapshotID
}

// JobDecided records how a job will end, and changes names and snapshots accordingly. The remaining work changes no
// content, except for a restore.
type JobDecided struct {
	Job    Position
	Ending JobEnding
	// Remove lists the snapshots that are removed.
	Remove []SnapshotID
	// Code and Error describe why the job fails.
	Code, Error string
}

// JobConcluded records that a job that was decided has ended.
type JobConcluded struct {
	Job   Position
	Bytes uint64 // its final progress
}

func (JobCreated) kind() eventKind     { return kindJobCreated }
func (JobChanged) kind() eventKind     { return kindJobChanged }
func (JobBecameReady) kind() eventKind { return kindJobBecameReady }
func (JobDecided) kind() eventKind     { return kindJobDecided }
func (JobConcluded) kind() eventKind   { return kindJobConcluded }

func (e JobCreated) append(b []byte) []byte {
	b = appendString(b, string(e.Type))
	b = appendUints(b, uint64(e.Image), uint64(e.Base), uint64(e.Top))
	b = appendBool(b, e.Delete)
	b = appendUint(b, e.Bandwidth)
	b = appendString(b, string(e.OnError))
	return appendUints(b, e.Bytes, uint64(e.Moment))
}

func (e JobChanged) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Job))
	b = appendBool(b, e.Paused)
	b = appendUint(b, e.Bandwidth)
	b = appendString(b, e.Code)
	return appendString(b, e.Error)
}

func (e JobBecameReady) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Job))
	b = appendString(b, e.Keep)
	return appendUint(b, uint64(e.Snapshot))
}

func (e JobDecided) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Job))
	b = appendString(b, string(e.Ending))
	b = appendList(b, e.Remove)
	b = appendString(b, e.Code)
	return appendString(b, e.Error)
}

func (e JobConcluded) append(b []byte) []byte { return appendUints(b, uint64(e.Job), e.Bytes) }

// jobEvent reads the fields of an event about a job, or about a directory's retained history. It returns nil if k is
// the kind of no such event.
func (r *reader) jobEvent(k eventKind) Event {
	switch k {
	case kindJobCreated:
		return JobCreated{
			Type:      JobType(r.string()),
			Image:     r.image(),
			Base:      r.snapshot(),
			Top:       r.snapshot(),
			Delete:    r.bool(),
			Bandwidth: r.uint(),
			OnError:   ErrorPolicy(r.string()),
			Bytes:     r.uint(),
			Moment:    r.position(),
		}
	case kindJobChanged:
		return JobChanged{Job: r.position(), Paused: r.bool(), Bandwidth: r.uint(), Code: r.string(), Error: r.string()}
	case kindJobBecameReady:
		return JobBecameReady{Job: r.position(), Keep: r.string(), Snapshot: r.snapshot()}
	case kindJobDecided:
		return JobDecided{
			Job: r.position(), Ending: JobEnding(r.string()), Remove: list(r, r.snapshot), Code: r.string(), Error: r.string(),
		}
	case kindJobConcluded:
		return JobConcluded{Job: r.position(), Bytes: r.uint()}
	default:
		return r.historyEvent(k)
	}
}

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

// Running returns the copy's job that has not ended, or nil if all have ended. Only the last job of the list can be
// running.
func (f *CopyJobsRecorded) Running() *CopyJob {
	if n := len(f.Jobs); n > 0 && f.Jobs[n-1].Ending == "" {
		return &f.Jobs[n-1]
	}
	return nil
}

// Listed returns the jobs that are running, or that ended at most [JobsKept] ago.
func (f *CopyJobsRecorded) Listed(now Instant) []CopyJob {
	expired := func(j CopyJob) bool { return j.Ending != "" && now.Sub(j.Ended) > JobsKept }
	return slices.DeleteFunc(slices.Clone(f.Jobs), expired)
}

// Begin records the start of a first sync, a resync or a verification of the copy. It drops the jobs that ended more
// than [JobsKept] ago, and keeps at most the newest [CopyJobsMax] jobs. The caller must ensure that no other job is
// running.
func (f *CopyJobsRecorded) Begin(t JobType, now Instant) {
	job := CopyJob{Number: 1, Type: t, Created: f.advance(now)}
	if n := len(f.Jobs); n > 0 {
		job.Number = f.Jobs[n-1].Number + 1
	}
	jobs := append(f.Listed(now), job)
	f.Jobs = jobs[max(0, len(jobs)-CopyJobsMax):]
}

// End records how the running job has ended. The caller must ensure that a job is running. why is the text of the job's
// error, or empty, and is truncated if it is long.
func (f *CopyJobsRecorded) End(ending JobEnding, why string, now Instant) {
	job := f.Running()
	job.Ending = ending
	job.Ended = f.advance(now)
	job.Error = strings.ToValidUTF8(why[:min(len(why), copyJobErrorMax)], "")
}

// advance returns the timestamp for a change of the copy's jobs, and stores it in f.At. The timestamp is now, but
// always later than that of the previous change, which a node with a faster clock may have made. The timestamps must
// increase, because they are used to decide whether the lifecycle event for a change has been published already.
func (f *CopyJobsRecorded) advance(now Instant) Instant {
	f.At = max(now, f.At+1)
	return f.At
}
