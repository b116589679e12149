package api

import (
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// Requests about a directory's schedules, served by its primary. [Status] lists them at every site. For a schedule that
// only makes backups, a replica serves the run, and the dry run of the creation.
var (
	ScheduleCreate = OfHost[ScheduleCreateRequest, ScheduleResult]("schedule.create", rpc.Taken, Driver)
	ScheduleRun    = OfHost[ScheduleRequest, ScheduleResult]("schedule.run", rpc.Taken)
	ScheduleRemove = OfHost[ScheduleRequest, Nothing]("schedule.remove", rpc.Plain, PrimaryOnly|Driver)
)

// Requests about the schedules of trees, served by the policy service.
var (
	TreeScheduleCreate = ofSite[TreeScheduleCreateRequest, Schedule]("directory.schedule-create", rpc.Taken)
	TreeScheduleList   = ofSite[Nothing, []Schedule]("directory.schedule-list", rpc.Query, Repeatable|Monitor)
	TreeScheduleRemove = ofSite[TreeScheduleRequest, Nothing]("directory.schedule-remove", rpc.Taken)
)

// GuestWeek is the schedule that gives a guest daily snapshots for a week. Unlike others, it gives them up when space is short.
const GuestWeek = "guest-week"

// GuestWeekSettings returns the settings of [GuestWeek].
func GuestWeekSettings() events.ScheduleSettings {
	return events.ScheduleSettings{Cron: "@daily", KeepCounts: events.KeepCounts{Last: 7}}
}

// ScheduleRequest names a schedule.
type ScheduleRequest struct {
	Name string `json:"name"`
	// DryRun validates the request and reports its result, but changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
}

// ScheduleCreateRequest creates a schedule. One of that name is an error, unless Replace or DryRun is set.
type ScheduleCreateRequest struct {
	ScheduleRequest
	Settings events.ScheduleSettings `json:"settings"`
	Replace  bool                    `json:"replace,omitempty"`
}

// TreeScheduleRequest names a schedule of the tree at a path.
type TreeScheduleRequest struct {
	events.DirectoryName
	Name string `json:"name"`
	// OfDirectory is as in [events.TreeScheduleSet].
	OfDirectory bool `json:"of_directory,omitempty"`
}

// TreeScheduleCreateRequest creates a schedule for the tree at a path.
type TreeScheduleCreateRequest struct {
	events.DirectoryName
	ScheduleCreateRequest
	// OfDirectory is as in [events.TreeScheduleSet].
	OfDirectory bool `json:"of_directory,omitempty"`
}

// Schedule describes a schedule of a directory or, if Directory is empty, of a tree.
type Schedule struct {
	Name      string `json:"name"`
	Directory string `json:"directory,omitempty"`
	// Tree is POOL/DIR/..., for the schedule of a tree and for those that its directories have from it.
	Tree string `json:"tree,omitempty"`
	events.ScheduleSettings
	// BackupOnly is set for a schedule of this site that takes no snapshots of the directory, and backs up the newest.
	BackupOnly bool `json:"backup_only,omitempty"`
	// LastBackup is nil unless the schedule makes backups at this site.
	LastBackup *LastBackup `json:"last_backup,omitempty"`
	// Snapshots counts the snapshots of the directory that the schedule has taken, and that still exist. LastSnapshot is
	// the newest of them, which was taken at LastTaken, AgeSeconds ago.
	Snapshots    int            `json:"snapshots"`
	LastSnapshot string         `json:"last_snapshot,omitempty"`
	LastTaken    events.Instant `json:"last_snapshot_time,omitempty"`
	AgeSeconds   float64        `json:"last_snapshot_age_seconds,omitempty"`
	// AgeUnknown is as in [LastBackup].
	AgeUnknown bool `json:"last_snapshot_age_unknown,omitempty"`
	// Next is the time that it runs for next. For its primary's schedules, a replica reports neither this nor Overdue.
	Next events.Instant `json:"next,omitempty"`
	// Overdue is set while a snapshot that is due cannot be taken, and Error then says why.
	Overdue bool       `json:"overdue,omitempty"`
	Error   prose.Text `json:"error,omitempty"`
	// Unfrozen says why the last run could not freeze its snapshot. Only the owner reports it.
	Unfrozen string `json:"unfrozen,omitempty"`
	// Diagnosis is that of Error.
	Diagnosis *hints.Diagnosis `json:"diagnosis,omitempty"`
}

// ScheduleResult is what creating or running a schedule has done, or would do.
type ScheduleResult struct {
	Schedule
	DryRun bool `json:"dry_run,omitempty"`
	// Snapshot is the name of the snapshot that a run has taken or, with BackupOnly, backs up.
	Snapshot string `json:"snapshot,omitempty"`
	// Removed are the expired snapshots, as POOL/DIR/IMAGE@SNAPSHOT. Held are those that stay for now, because they are
	// protected, open, part of a job, or the base of the next backup.
	Removed []string `json:"removed"`
	Held    []string `json:"held,omitempty"`
	// RemovedBackups are the IDs of the backups that expire. Only a dry run has them, because they go in the background.
	RemovedBackups []string `json:"removed_backups,omitempty"`
	// LastBackupOf has, for some of RemovedBackups, the images of which the schedule has no backup afterwards, as
	// POOL/DIR/IMAGE.
	LastBackupOf map[string][]string `json:"last_backup_of,omitempty"`
}

// BackupCoverage says what the backups of a schedule lack, and when they were checked.
type BackupCoverage struct {
	// OmittedLocal and OmittedQuarantined name the images that they omit.
	OmittedLocal       []string `json:"omitted_local,omitempty"`
	OmittedQuarantined []string `json:"omitted_quarantined,omitempty"`
	// OmittedAbsent names the images that an earlier backup has, and that the snapshot of the last one lacked.
	OmittedAbsent []string `json:"omitted_not_in_snapshot,omitempty"`
	// Verified is when the schedule has last ended a verification at this node.
	Verified events.Instant `json:"verified,omitempty"`
}
