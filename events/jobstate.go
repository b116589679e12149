package events

import "slices"

// JobType says what a job does.
type JobType string

// Jobs on images are entries of their directory's journal (job.go).
const (
	JobCommit       JobType = "commit"        // merges layers that snapshots have closed
	JobActiveCommit JobType = "active-commit" // puts a clone in the place of its parent
	JobFlatten      JobType = "flatten"       // copies into a clone what it reads from its parent
	JobRestore      JobType = "restore"       // puts a directory back to a moment
)

// Jobs of one copy are facts of its site.
const (
	JobFirstSync JobType = "first-sync"
	JobResync    JobType = "resync"
	JobVerify    JobType = "verify"
)

// JobState is where a job stands in its life.
type JobState string

// The states of a job.
const (
	JobIsCreated    JobState = "created"    // it waits for something before it can work
	JobIsRunning    JobState = "running"    // it works, and has changed nothing that a cancel would not undo
	JobIsPaused     JobState = "paused"     // by request, or by an error
	JobIsReady      JobState = "ready"      // parent and clone show the same; it waits for a decision
	JobIsStandby    JobState = "standby"    // paused while ready
	JobIsFinalizing JobState = "finalizing" // its outcome is decided, and what is left is merged
	JobIsAborting   JobState = "aborting"   // what it has done is undone
	JobIsConcluded  JobState = "concluded"  // it has an ending
)

// JobEnding says how a job has ended.
type JobEnding string

// The endings of a job.
const (
	JobCompleted JobEnding = "completed" // by itself
	JobPivoted   JobEnding = "pivoted"   // the clone has the parent's names and snapshots
	JobStopped   JobEnding = "stopped"   // cancelled when ready: the parent is the clone as of then
	JobAbandoned JobEnding = "abandoned" // cancelled by force when ready: the parent is the clone as of ready
	JobCancelled JobEnding = "cancelled" // before it was ready: everything is as it was
	JobFailed    JobEnding = "failed"    // the same, because of an error
)

// JobVerb is what can be said to a job.
type JobVerb string

// The verbs.
const (
	JobPivot  JobVerb = "pivot"
	JobCancel JobVerb = "cancel"
	JobPause  JobVerb = "pause"
	JobResume JobVerb = "resume"
	JobLimit  JobVerb = "limit"
)

// JobStates returns all states, in the order of a job's life.
func JobStates() []JobState {
	return []JobState{JobIsCreated, JobIsRunning, JobIsPaused, JobIsReady, JobIsStandby, JobIsFinalizing, JobIsAborting, JobIsConcluded}
}

// JobVerbs returns all verbs.
func JobVerbs() []JobVerb { return []JobVerb{JobPivot, JobCancel, JobPause, JobResume, JobLimit} }

// Takes reports whether a job in this state takes a verb. docs/JOBS.md has the same table.
func (s JobState) Takes(verb JobVerb) bool {
	return slices.Contains(map[JobState][]JobVerb{
		JobIsCreated:    {JobCancel, JobPause, JobLimit},
		JobIsRunning:    {JobCancel, JobPause, JobLimit},
		JobIsPaused:     {JobCancel, JobResume, JobLimit},
		JobIsReady:      {JobPivot, JobCancel, JobPause, JobLimit},
		JobIsStandby:    {JobPivot, JobCancel, JobResume, JobLimit},
		JobIsFinalizing: {JobLimit},
	}[s], verb)
}

// ErrorPolicy says what a job does when a read or a write fails.
type ErrorPolicy string

// The error policies.
const (
	OnErrorReport ErrorPolicy = "report" // it fails
	OnErrorStop   ErrorPolicy = "stop"   // it pauses
	OnErrorRetry  ErrorPolicy = "retry"  // it tries again some times, and fails then
)

// ErrorPolicies returns all error policies, the default first.
func ErrorPolicies() []ErrorPolicy { return []ErrorPolicy{OnErrorReport, OnErrorStop, OnErrorRetry} }
