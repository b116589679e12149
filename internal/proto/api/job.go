package api

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/rpc"
)

// Requests about jobs, served by the host of their directory. A request without an image refers to the job of the
// directory itself: a restore, a first sync, a resync, a verification or a scrub.
var (
	JobList = OfHost[ImageRequest, []Job]("job.list", rpc.Plain, Repeatable|Monitor) // oldest first; an empty name means all jobs
	JobInfo = OfHost[JobRequest, Job]("job.info", rpc.Plain, Repeatable|Monitor|Driver)
	// JobWait is answered when a job is ready, paused or concluded, and reports progress until then.
	JobWait     = OfHost[JobRequest, Job]("job.wait", rpc.Long, Repeatable|Monitor|Driver)
	JobControl  = OfHost[JobVerbRequest, Job]("job.say", rpc.Plain, Driver)
	ImageCommit = OfHost[CommitRequest, Job]("image.commit", rpc.Plain, PrimaryOnly)
	// ImagePull is [ImageFlatten] that does not wait.
	ImagePull = OfHost[PullRequest, Job]("image.pull", rpc.Plain, PrimaryOnly)
)

// Job describes a job of any type.
type Job struct {
	// ID is unique within the directory. For a job in the journal it is the position of its creation.
	ID        string           `json:"id"`
	Name      string           `json:"name"`  // POOL/DIR/IMAGE, or POOL/DIR
	Image     string           `json:"image"` // empty for a job of the whole directory
	Type      events.JobType   `json:"type"`
	State     events.JobState  `json:"state"`
	Ending    events.JobEnding `json:"ending"` // empty until it is concluded
	Cur       uint64           `json:"cur"`    // bytes; below End until it is ready or has completed
	End       uint64           `json:"end"`
	Ready     bool             `json:"ready"`
	ReadyAt   *events.Position `json:"ready_at"`  // null: it was never ready
	Bandwidth uint64           `json:"bandwidth"` // bytes per second; 0: no limit
	// Error is what paused the job or made it fail. Code distinguishes lack of space from other errors.
	Error   prose.Text         `json:"error"`
	Code    fault.Code         `json:"code,omitempty"`
	OnError events.ErrorPolicy `json:"on_error,omitempty"`
	// Base is the snapshot or the parent that a commit merges into, Top the snapshot that it merges from.
	Base string `json:"base,omitempty"`
	Top  string `json:"top,omitempty"`
	// Kept is the snapshot that preserves the parent's content from before the job was ready.
	Kept    string          `json:"kept,omitempty"`
	Moment  events.Position `json:"moment,omitzero"` // that a restore goes back to
	Created events.Instant  `json:"created"`
	Ended   events.Instant  `json:"ended,omitzero"`
	// Automatic is set for a scrub that no operator has requested. Scrub is the result of one that has completed or failed.
	Automatic bool         `json:"automatic,omitempty"`
	Scrub     *ScrubResult `json:"scrub,omitempty"`
	// Source is the snapshot that a clone copies, as POOL/DIR/IMAGE@SNAPSHOT.
	Source string `json:"source,omitempty"`
	// Backup is the backup that the job makes or restores.
	Backup *Backup `json:"backup,omitempty"`
}

// PausedByError reports whether an error has paused the job.
func (j Job) PausedByError() bool {
	return j.Error != "" && (j.State == events.JobIsPaused || j.State == events.JobIsStandby)
}

// CheckVerb returns an error if the job does not accept a verb in its state.
func (j Job) CheckVerb(verb events.JobVerb) error {
	if j.State.Takes(verb) {
		return nil
	}
	return j.Refuse(string(verb))
}

// Refuse returns the error for a verb or a command that the job's state does not allow.
func (j Job) Refuse(what string) error {
	return fault.New(fault.Busy, "job %s of %s in state %s cannot take %s", j.Type, j.Name, j.State, what)
}

// JobRequest names a job by its ID. Without an ID it means the newest job of Image, which may be the parent in an
// active commit. Without either it means the newest job of the directory itself.
type JobRequest struct {
	Image string `json:"image,omitempty"`
	ID    string `json:"id,omitempty"`
}

// JobVerbRequest sends a verb to a job. It is answered when the verb is recorded.
type JobVerbRequest struct {
	JobRequest
	Verb      events.JobVerb `json:"verb"`
	Force     bool           `json:"force,omitempty"`     // only for cancel
	Bandwidth uint64         `json:"bandwidth,omitempty"` // only for limit
}

// Pacing sets a new job's bandwidth and error policy.
type Pacing struct {
	Bandwidth uint64             `json:"bandwidth,omitempty"` // bytes per second; 0: no limit
	OnError   events.ErrorPolicy `json:"on_error,omitempty"`  // empty: report
}

// PullRequest starts a flatten job.
type PullRequest struct {
	Image string `json:"image"`
	Pacing
}

// CommitRequest starts a commit job. Layers are named by the snapshots that closed them.
type CommitRequest struct {
	Image   string `json:"image"`
	Top     string `json:"top,omitempty"`  // empty: the active layer
	Base    string `json:"base,omitempty"` // empty: the image's lowest layer, or the parent of a clone
	Shallow bool   `json:"shallow,omitempty"`
	Active  bool   `json:"active,omitempty"`
	// Delete consents to deleting the snapshots between the merged layers. It implies Agreed.
	Delete bool `json:"delete,omitempty"`
	// Agreed accepts that writes to the parent since the clone's snapshot survive only as a snapshot.
	Agreed bool `json:"agreed,omitempty"`
	Pacing
}
