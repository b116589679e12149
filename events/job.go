package events

import "time"

// JobsKept is how long a job stays listed after it has ended.
const JobsKept = 7 * 24 * time.Hour

// The job events below and the events of history.go are intents of operations, like those of operation.go, and need
// [RevisionJobs]. Their entries carry no versions: each names the job or the restore point that it continues. A job or
// restore point is identified by the position of the entry that created it.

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
	b = appendUint(appendBool(b, e.Delete), e.Bandwidth)
	return appendUints(appendString(b, string(e.OnError)), e.Bytes, uint64(e.Moment))
}

func (e JobChanged) append(b []byte) []byte {
	b = appendBool(appendUint(b, uint64(e.Job)), e.Paused)
	return appendString(appendString(appendUint(b, e.Bandwidth), e.Code), e.Error)
}

func (e JobBecameReady) append(b []byte) []byte {
	return appendUint(appendString(appendUint(b, uint64(e.Job)), e.Keep), uint64(e.Snapshot))
}

func (e JobDecided) append(b []byte) []byte {
	b = appendList(appendString(appendUint(b, uint64(e.Job)), string(e.Ending)), e.Remove)
	return appendString(appendString(b, e.Code), e.Error)
}

func (e JobConcluded) append(b []byte) []byte { return appendUints(b, uint64(e.Job), e.Bytes) }

// jobEvent reads an event about a job or about history. It returns nil for another kind.
func (r *reader) jobEvent(k eventKind) Event {
	switch k {
	case kindJobCreated:
		return JobCreated{
			JobType(r.string()), r.image(), r.snapshot(), r.snapshot(), r.bool(), r.uint(), ErrorPolicy(r.string()), r.uint(), r.position(),
		}
	case kindJobChanged:
		return JobChanged{r.position(), r.bool(), r.uint(), r.string(), r.string()}
	case kindJobBecameReady:
		return JobBecameReady{r.position(), r.string(), r.snapshot()}
	case kindJobDecided:
		return JobDecided{r.position(), JobEnding(r.string()), list(r, r.snapshot), r.string(), r.string()}
	case kindJobConcluded:
		return JobConcluded{r.position(), r.uint()}
	default:
		return r.historyEvent(k)
	}
}
