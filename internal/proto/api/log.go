package api

import "tidemark/internal/base/diskspace"

// Requests that the process answers which embeds the site's NATS server.
const (
	LogSync = "tidemark.api.log.sync" // LogSyncRequest -> Nothing
	LogInfo = "tidemark.api.log.info" // Nothing -> LogInfoReply
	// LogDamaged is answered by each such process.
	LogDamaged = "tidemark.api.log.damaged" // Nothing -> DamagedBlocks
)

// DamagedBlocks names the folders in which a node keeps copies of damaged blocks of its NATS store.
type DamagedBlocks struct {
	Node    string   `json:"node"`
	Folders []string `json:"folders,omitempty"`
}

// LogSyncRequest asks for a stream to be synced, or (Trimmed) for what a purge rewrote, or (CloseFront) for its
// front log to be closed.
type LogSyncRequest struct {
	Stream     string `json:"stream"`
	Trimmed    bool   `json:"trimmed"`
	CloseFront bool   `json:"close_front,omitempty"`
}

// LogInfoReply tells how the log is made safe ("files", "always" or "never"), and how many
// connections the server has and takes; zero from the first release.
type LogInfoReply struct {
	Sync           string `json:"sync"`
	Connections    int    `json:"connections,omitempty"`
	ConnectionsMax int    `json:"connections_max,omitempty"`
	// SiteKey is the public half of the key with which the site comes in at others; empty from the
	// first release.
	SiteKey string `json:"site_key,omitempty"`
	// DiskBytes and DiskFree are those of the disk that the log lies on; zero from the first release.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	DiskFree  uint64 `json:"disk_free,omitempty"`
	// Limits are all that can run out there: inodes and quotas too. The first two releases send none.
	Limits []diskspace.Limit `json:"limits,omitempty"`
	// FullDisk says that this disk has no room for anything any more: nothing starts at the site.
	FullDisk string `json:"full_disk,omitempty"`
	// RefusedFrontLogs are files with writes that were answered and could not be applied.
	RefusedFrontLogs []string `json:"refused_front_logs,omitempty"`
}
