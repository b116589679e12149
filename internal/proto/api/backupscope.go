package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// The requests that restore many directories.
var (
	// RepoChoose finds the backup to restore for each directory of a scope. [Request.At] takes the repository's name.
	RepoChoose = ofSite[BackupChooseRequest, BackupsChosen]("backup.*.choose", rpc.Long, Repeatable)
	// BackupResume starts what is left to do of a restore, or returns the job that does it already.
	BackupResume = OfHost[BackupResumeRequest, BackupResumed]("backup.resume", rpc.Plain, Repeatable)
)

// BackupChooseRequest selects directories, and a moment.
type BackupChooseRequest struct {
	Scope       events.DirectoryName `json:"scope"`
	Tree        bool                 `json:"tree,omitempty"`
	Until       events.Instant       `json:"until,omitempty"` // zero: the latest
	From        string               `json:"from,omitempty"`  // a site's name or UUID
	SkipDamaged bool                 `json:"skip_damaged,omitempty"`
}

// BackupsChosen is the result of [RepoChoose].
type BackupsChosen struct {
	Backups []ChosenBackup `json:"backups"`
	// Schedules are those that the directories had. One of a tree is listed once, without a directory.
	Schedules []Schedule `json:"schedules,omitempty"`
	Warnings  []string   `json:"warnings,omitempty"`
	LeftOut   []LeftOut  `json:"left_out,omitempty"`
}

// LeftOut is a directory of a scope that has no backup to restore.
type LeftOut struct {
	Directory string `json:"directory"` // empty if its name is lost too
	// Damaged is the ID of a backup that would count if it were whole. It is empty if the directory has none that counts.
	Damaged string `json:"damaged,omitempty"`
	Reason  string `json:"reason"`
}

// ChosenBackup is the backup to restore for a directory.
type ChosenBackup struct {
	Backup
	History string `json:"history,omitempty"` // as in [Status]
	// AfterGap is the ID of the last moment that was asked for, and that the Gap cuts off. It can be salvaged.
	AfterGap string `json:"after_gap,omitempty"`
	// ExcessBytes is by how much Bytes exceeds the sizes of the images, because a moment overwrites data of its base.
	ExcessBytes uint64 `json:"excess_bytes,omitempty"`
}

// BackupResumeRequest names a [ChosenBackup].
type BackupResumeRequest struct {
	Repo      string `json:"repo"`
	ID        string `json:"id"`
	History   string `json:"history,omitempty"`
	Bandwidth uint64 `json:"bandwidth,omitempty"`
	DryRun    bool   `json:"dry_run,omitempty"`
}

// BackupResumed is the result of [BackupResume].
type BackupResumed struct {
	Done bool `json:"done,omitempty"` // an earlier job has restored the directory
	Job  Job  `json:"job,omitzero"`
}
