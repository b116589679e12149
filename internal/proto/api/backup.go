package api

import (
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// Requests that start a job at the host of a directory. The job may have failed by the time of the reply.
var (
	BackupCreate  = OfHost[BackupRequest, Job]("backup.create", rpc.Plain)
	BackupRestore = OfHost[BackupRestoreRequest, Job]("backup.restore", rpc.Plain)
)

// Requests about a backup repository, served by any node that has it. [Request.At] takes its name.
var (
	RepoInit     = ofSite[RepoInitRequest, Repo]("backup.*.init", rpc.Long)
	RepoPassword = ofSite[Nothing, Nothing]("backup.*.password", rpc.Long)
	RepoList     = ofSite[BackupListRequest, []Backup]("backup.*.list", rpc.Long, Repeatable|Monitor) // oldest first
	RepoVerify   = ofSite[BackupVerifyRequest, BackupsVerified]("backup.*.verify", rpc.Long)
	RepoRemove   = ofSite[BackupRemoveRequest, BackupsRemoved]("backup.*.remove", rpc.Long)
)

// RepoReload makes each service that hosts directories look for new repositories in its node's files.
var RepoReload = ofEach[Nothing, ReposLoaded]("backup.reload", Repeatable)

// ReposLoaded is the repositories that a node has after [RepoReload].
type ReposLoaded struct {
	Node   string   `json:"node"`
	Folder string   `json:"folder"` // in which each file describes a repository
	Repos  []string `json:"repos"`
	// Problems says why a file is not used, by the repository's name. "" is for a problem of no single repository.
	Problems map[string]string `json:"problems,omitempty"`
}

// RepoSubjects matches every request about a repository.
const RepoSubjects = prefix + "backup.>"

// Backup describes a backup.
type Backup struct {
	ID        string          `json:"id"`
	Repo      string          `json:"repo"`
	State     string          `json:"state"` // complete, unfinished or unreadable
	Directory string          `json:"directory"`
	Site      string          `json:"site"`
	Label     string          `json:"label"`
	Schedule  string          `json:"schedule,omitempty"` // that has made it
	Snapshot  string          `json:"snapshot"`
	Position  events.Position `json:"position"`
	Time      events.Instant  `json:"time"` // of the snapshot
	// Bytes is the data of its images, without zeroes. ReadBytes were read to make it, and StoredBytes were added to the
	// repository.
	Bytes       uint64 `json:"bytes"`
	ReadBytes   uint64 `json:"read_bytes"`
	StoredBytes uint64 `json:"stored_bytes"`
	// Images is left out in a [Job]. Omitted names the images of the directory that the backup lacks.
	Images  []BackupImage `json:"images,omitempty"`
	Omitted []string      `json:"omitted,omitempty"`
	// OmittedWhy has the reason for each omitted image, such as [OmittedLocal]. Release 0.3.0 has recorded none.
	OmittedWhy map[string]string `json:"omitted_why,omitempty"`
	// Frozen is set if its snapshot was taken while the hosts were frozen.
	Frozen bool `json:"frozen,omitempty"`
	// Damage says, in a list, why it is known that the backup cannot be restored whole.
	Damage string `json:"damage,omitempty"`
	// Base is set for a moment of a continuous backup: the ID of the backup that it builds on, which may be its own.
	Base string `json:"base,omitempty"`
	// Gap says why the moments after this one cannot be restored.
	Gap string `json:"gap,omitempty"`
	// Resumable is set in the [Job] of a [BackupResume].
	Resumable bool `json:"resumable,omitempty"`
	// LostBytes is what the [Job] of a salvage has left as zeroes. Lost has the first [LostRangesMax] ranges of that.
	LostBytes uint64      `json:"lost_bytes,omitempty"`
	Lost      []LostRange `json:"lost,omitempty"`
}

// The reasons for which a backup lacks an image.
const (
	OmittedLocal       = "local"
	OmittedQuarantined = "quarantined"
	OmittedAbsent      = "not_in_snapshot" // any other, as for an image that is newer than the snapshot
)

// LostRangesMax bounds [Backup].Lost, so that a list of jobs fits into a message.
const LostRangesMax = 256

// LostRange is a part of an image that could not be restored, in bytes.
type LostRange struct {
	Image  string `json:"image"`
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
}

// LastBackup is the last good backup of a directory in a repository: that of a schedule or, if Schedule is empty, the
// last that a command has made at this node.
type LastBackup struct {
	Repo     string `json:"repo"`
	Schedule string `json:"schedule,omitempty"`
	// ID is empty if none is known. Time is when its snapshot was taken, AgeSeconds ago.
	ID         string         `json:"id,omitempty"`
	Time       events.Instant `json:"time,omitempty"`
	AgeSeconds float64        `json:"age_seconds,omitempty"`
	// AgeUnknown is set if a wrong clock has stamped it, and AgeSeconds is only the least that it can be.
	AgeUnknown bool `json:"age_unknown,omitempty"`
	// Overdue is set while the schedule cannot make backups. Error says why, or else what else it cannot do.
	Overdue bool       `json:"overdue,omitempty"`
	Error   prose.Text `json:"error,omitempty"`
	// Untried is set from the directory's opening until the schedule has first succeeded or failed.
	Untried bool `json:"untried,omitempty"`
	BackupCoverage
	// Continuous is set for a schedule that also ships changes.
	Continuous *ContinuousBackup `json:"continuous,omitempty"`
	// Diagnosis is that of Error.
	Diagnosis *hints.Diagnosis `json:"diagnosis,omitempty"`
}

// ContinuousBackup describes the newest moment of a continuous backup that can be restored.
type ContinuousBackup struct {
	// ID is empty if none is known.
	ID       string          `json:"id,omitempty"`
	Position events.Position `json:"position,omitempty"`
	// AgeSeconds is how long ago the primary was last known to equal that moment. It is zero while it does. So at a
	// replica it includes the lag, except in release 0.6.0.
	AgeSeconds float64 `json:"age_seconds"`
	// AgeUnknown is set if the replica's lag is unknown, and AgeSeconds is only the least that it can be.
	AgeUnknown bool `json:"age_unknown,omitempty"`
	// Late is set while the interval is not kept. Error says why, or else what else fails.
	Late  bool       `json:"late,omitempty"`
	Error prose.Text `json:"error,omitempty"`
}

// BackupImage is an image in a backup.
type BackupImage struct {
	Names []string `json:"names"`
	Size  uint64   `json:"size"`  // bytes
	Bytes uint64   `json:"bytes"` // without zeroes
}

// BackupRequest starts a backup of a directory.
type BackupRequest struct {
	Repo string `json:"repo"`
	// Snapshot names a snapshot of the whole directory. Without it a primary takes one, and a replica uses its newest.
	Snapshot string `json:"snapshot,omitempty"`
	// Label is stored in the backup.
	Label     string `json:"label,omitempty"`
	Bandwidth uint64 `json:"bandwidth,omitempty"` // bytes read per second; 0: no limit
	// Full reads all data, and takes none from the list of an earlier backup.
	Full bool `json:"full,omitempty"`
	// Freeze makes the backup fail unless its snapshot is frozen.
	Freeze bool `json:"freeze,omitempty"`
}

// BackupRestoreRequest starts to restore a backup into a directory that is primary.
type BackupRestoreRequest struct {
	Repo string `json:"repo"`
	ID   string `json:"id"`
	// Image selects one image. Without it all are restored, and the directory may have no others.
	Image     string `json:"image,omitempty"`
	Bandwidth uint64 `json:"bandwidth,omitempty"`
	// Salvage leaves zeroes for what is lost. The job then fails, but its images stay.
	Salvage bool `json:"salvage,omitempty"`
}

// RepoInitRequest creates a repository.
type RepoInitRequest struct {
	ChunkBytes uint64 `json:"chunk_bytes,omitempty"` // 0: 2 MiB
}

// Repo describes a repository.
type Repo struct {
	Repo       string `json:"repo"`
	ChunkBytes uint64 `json:"chunk_bytes"`
	Versioned  bool   `json:"versioned,omitempty"` // see [BackupsRemoved]
}

// BackupListRequest selects backups. An empty field selects all. With an ID, the backup must be complete.
type BackupListRequest struct {
	// Moments adds the moments of continuous backups, each with only its ID, base, directory, position, time and damage.
	Moments   bool   `json:"moments,omitempty"`
	Directory string `json:"directory,omitempty"`
	Label     string `json:"label,omitempty"`
	ID        string `json:"id,omitempty"`
	// Measure finds StoredBytes of unfinished backups, which takes a listing of all chunks.
	Measure bool `json:"measure,omitempty"`
	// Salvage also finds the ID of a moment after a lost index.
	Salvage bool `json:"salvage,omitempty"`
}

// BackupVerifyRequest verifies some backups, or else all complete ones.
type BackupVerifyRequest struct {
	IDs       []string `json:"ids,omitempty"`
	Bandwidth uint64   `json:"bandwidth,omitempty"`
}

// BackupsVerified is the result of a verification.
type BackupsVerified struct {
	Backups      int    `json:"backups"`
	CheckedBytes uint64 `json:"checked_bytes"`
	// DamagedChunks are missing or damaged, and have no substitute in the repository.
	DamagedChunks int             `json:"damaged_chunks"`
	Damaged       []DamagedBackup `json:"damaged"`
	// Archived is set if a backup counts as damaged because the bucket has moved an object to an archive.
	Archived bool `json:"archived,omitempty"`
	// Unrecorded says why the result could not be stored in the repository, so that only the node knows it.
	Unrecorded string `json:"unrecorded,omitempty"`
}

// DamagedBackup is a backup that cannot be restored whole.
type DamagedBackup struct {
	ID    string `json:"id"`
	Cause string `json:"cause"` // the first that was found
}

// BackupRemoveRequest removes some backups, and then deletes all that no backup needs.
type BackupRemoveRequest struct {
	IDs []string `json:"ids,omitempty"`
}

// BackupsRemoved is the result of [RepoRemove].
type BackupsRemoved struct {
	Removed       []string `json:"removed"`
	DeletedChunks int      `json:"deleted_chunks"`
	// Versioned is set if the bucket keeps what is deleted, so that only its lifecycle rule frees space.
	Versioned bool `json:"versioned,omitempty"`
}
