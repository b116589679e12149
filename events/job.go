package events

import "time"

// JobsKept is how long a job that has ended stays listed.
const JobsKept = 7 * 24 * time.Hour

// The facts of this file and of history.go are intents of operations, like those of operation.go, and need
// [RevisionJobs]. Their entries name no versions: each names the job or the restore point that it continues.
// The number of a job, and that of a restore point, is the position of the entry that made it.

// JobCreated says that a job has begun. Nothing has changed by it yet. A restore sets a restore point here, and
// another one where it is concluded.
type JobCreated struct {
	Type  JobType
	Image ImageID // 0 for a restore
	// Base and Top closed the lowest and the highest layer that a commit merges.
	Base, Top SnapshotID
	// Delete lets the snapshot that a clone stands on go at the pivot, unless something else needs it.
	Delete    bool
	Bandwidth uint64 // bytes per second; 0: no limit
	OnError   ErrorPolicy
	Bytes     uint64   // about how much there is to copy
	Moment    Position // that a restore goes back to
}

// JobChanged says how a job is to work from now on.
type JobChanged struct {
	Job       Position
	Paused    bool
	Bandwidth uint64
	// Code and Error say what has paused it, if no request has.
	Code, Error string
}

// JobBecameReady says that the parent of an active commit's clone stands on the clone's layers, and shows what
// the clone does. Unless Keep is empty, what the parent held stays as a snapshot of that name and number.
type JobBecameReady struct {
	Job      Position
	Keep     string
	Snapshot SnapshotID
}

// JobDecided says how a job will end, and makes that true of names and snapshots. What is left to do changes
// no content, except for a restore.
type JobDecided struct {
	Job    Position
	Ending JobEnding
	// Remove are the snapshots that go, by number.
	Remove []SnapshotID
	// Code and Error say why it fails.
	Code, Error string
}

// JobConcluded says that a job that was decided has ended.
type JobConcluded struct {
	Job   Position
	Bytes uint64 // how far it has come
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

// jobFact reads a fact about a job; nil for another kind.
func (r *reader) jobFact(k eventKind) Event {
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
		return r.historyFact(k)
	}
}
