package api

import "tidemark/internal/base/diskspace"

// Requests served by the process that embeds the site's NATS server.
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

// LogSyncRequest asks for a stream to be synced. With Trimmed it syncs the files that a purge rewrote, and with
// CloseFront it closes the stream's front log.
type LogSyncRequest struct {
	Stream     string `json:"stream"`
	Trimmed    bool   `json:"trimmed"`
	CloseFront bool   `json:"close_front,omitempty"`
}

// LogInfoReply reports how the log is synced ("files", "always" or "never"), and the server's current and maximum
// connections. Release 0.1.0 sends zero for those.
type LogInfoReply struct {
	Sync           string `json:"sync"`
	Connections    int    `json:"connections,omitempty"`
	ConnectionsMax int    `json:"connections_max,omitempty"`
	// SiteKey is the public key with which the site connects to other sites. Release 0.1.0 sends none.
	SiteKey string `json:"site_key,omitempty"`
	// DiskBytes and DiskFree describe the log's disk. Release 0.1.0 sends zero.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	DiskFree  uint64 `json:"disk_free,omitempty"`
	// Limits are all resources that can run out there, including inodes and quotas. Releases 0.1.0 and 0.2.0 send none.
	Limits []diskspace.Limit `json:"limits,omitempty"`
	// FullDisk is set if this disk is completely full. Nothing can then start at the site.
	FullDisk string `json:"full_disk,omitempty"`
	// RefusedFrontLogs are files with acknowledged writes that could not be applied.
	RefusedFrontLogs []string `json:"refused_front_logs,omitempty"`
}
