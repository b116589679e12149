package api

import "tidemark/events"

// DirectorySummary asks policy for the directories that are not properly mapped. Nothing -> Summary
const DirectorySummary = "tidemark.api.directory.summary"

// Summary is the map without the directories that are properly mapped.
type Summary struct {
	// Unusual are the directories that are not mapped, or whose last acquire or release
	// failed, by name.
	Unusual []Directory `json:"unusual"`
	// Held counts the other directories of each host, by node and service.
	Held []Held `json:"held"`
}

// Held counts the directories that a service of a node hosts.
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

// ReportSubject returns the subject at which a service reports on all directories that it hosts. ReportRequest ->
// Report
func ReportSubject(node, service string) string {
	return reportPrefix + events.Token(node) + "." + events.Token(service)
}

// ReportRequest asks a host about its directories.
type ReportRequest struct {
	// Unusual omits the directories that need no attention and have no job.
	Unusual bool `json:"unusual"`
	// OldCopy instead asks a replayer whether it would delete the old copy at its node.
	OldCopy *OldCopyRequest `json:"old_copy,omitempty"`
}

// OldCopyRequest names the directory of an old copy.
type OldCopyRequest struct {
	ID events.DirectoryID `json:"id"`
	events.DirectoryName
}

// Report describes all directories of a host.
type Report struct {
	Node        string     `json:"node"`
	Service     string     `json:"service"`
	Held        int        `json:"held"`        // including the healthy ones
	Directories []Standing `json:"directories"` // in no order
	// WorstLag is the greatest lag of a replica in seconds, including the healthy ones.
	WorstLag float64 `json:"worst_lag_seconds,omitempty"`
	// SoftLogs are a replayer's soft logs, including those of directories that it does not host.
	SoftLogs []SoftLog `json:"soft_logs,omitempty"`
	// Diverged are the copies that a replayer preserves because they alone have some writes.
	Diverged []DivergedCopy `json:"diverged,omitempty"`
	// Needed is why the old copy in the request must stay. It is empty if the copy may be deleted.
	Needed string `json:"needed,omitempty"`
}

// DivergedCopy is a copy that a repair has replaced. It is preserved for the writes that its directory has lost.
type DivergedCopy struct {
	Name   string          `json:"name"` // of the directory
	Node   string          `json:"node"`
	Folder string          `json:"folder"`
	Common events.Position `json:"common"` // the last position that both histories have
	Images []string        `json:"images"` // the names of its conflict images
	// Partial is set if it had applied writes after its last checkpoint, which it may not show.
	Partial bool `json:"partial,omitempty"`
}

// ReportedStatus is a directory's status together with its settings for following. The journal's size in it is the last
// known value, not a fresh one.
type Standing struct {
	Status
	Following
}
