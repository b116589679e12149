package events

import "slices"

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

// Takes reports whether a job in this state accepts a verb. docs/JOBS.md has the same table.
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
