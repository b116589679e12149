package api

import "tidemark/events"

// DirectorySummary asks policy for what is not where it should be. Nothing -> Summary
const DirectorySummary = "tidemark.api.directory.summary"

// Summary is the map without the directories that are where they should be.
type Summary struct {
	// Unusual are the directories that are not mapped, or whose last acquire or release
	// failed, by name.
	Unusual []Directory `json:"unusual"`
	// Held says how many of the others each holder has, by node and service.
	Held []Held `json:"held"`
}

// Held counts the directories that a service of a node holds.
type Held struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Directories int    `json:"directories"`
}

// ReportSubjectsAll matches all reports.
const ReportSubjectsAll = reportPrefix + "*.*"

// ReportSubjects matches the reports of a service of any node.
func ReportSubjects(service string) string { return reportPrefix + "*." + events.Token(service) }

const reportPrefix = "tidemark.api.report."

// ReportSubject is where a service that holds directories reports on all of them.
// ReportRequest -> Report
func ReportSubject(node, service string) string {
	return reportPrefix + events.Token(node) + "." + events.Token(service)
}

// ReportRequest asks a holder for what it holds.
type ReportRequest struct {
	// Unusual leaves out what needs no attention and has no job.
	Unusual bool `json:"unusual"`
	// OldCopy asks a replayer, instead, whether it would delete the copy that its node kept.
	OldCopy *OldCopyRequest `json:"old_copy,omitempty"`
}

// OldCopyRequest names the directory of an old copy.
type OldCopyRequest struct {
	ID events.DirectoryID `json:"id"`
	events.DirectoryName
}

// Report is what a holder says of all that it holds.
type Report struct {
	Node        string     `json:"node"`
	Service     string     `json:"service"`
	Held        int        `json:"held"`        // those that are well included
	Directories []Standing `json:"directories"` // in no order
	// WorstLag is the greatest lag of a replica, in seconds; those that are well included.
	WorstLag float64 `json:"worst_lag_seconds,omitempty"`
	// SoftLogs are those that a replayer keeps, also of directories that it does not hold.
	SoftLogs []SoftLog `json:"soft_logs,omitempty"`
	// Diverged are the copies that a replayer keeps because only they have some writes.
	Diverged []DivergedCopy `json:"diverged,omitempty"`
	// Needed says why the old copy that was asked about stays; empty: it may go.
	Needed string `json:"needed,omitempty"`
}

// DivergedCopy is a copy that a repair has replaced, and that is kept for the writes which its directory has lost.
type DivergedCopy struct {
	Name   string          `json:"name"` // of the directory
	Node   string          `json:"node"`
	Folder string          `json:"folder"`
	Common events.Position `json:"common"` // the last position that both histories have
	Images []string        `json:"images"` // the names of its conflict images
	// Partial says that it had applied writes after its last checkpoint, which it may not show.
	Partial bool `json:"partial,omitempty"`
}

// Standing is a directory as its holder sees it, and how it is to follow. The journal's
// bytes in it are as last known, not asked for.
type Standing struct {
	Status
	Following
}
