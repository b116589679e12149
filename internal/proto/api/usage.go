package api

import "tidemark/events"

// UsageRequest asks a host what takes the space of its node; see [ReportRequest].
type UsageRequest struct {
	// Items names a directory, as POOL/DIR, for whose images, snapshots, marks and trash the reply says what a removal frees.
	Items string `json:"items,omitempty"`
	// OpenOnly limits the reply to the copies that the host has open, because another host measures the same data folder.
	OpenOnly bool `json:"open_only,omitempty"`
}

// Space is allocated bytes by what they hold. Each byte counts once, in the first field that needs it.
type Space struct {
	ImageBytes    uint64 `json:"image_bytes"`    // what images show now
	SnapshotBytes uint64 `json:"snapshot_bytes"` // what only snapshots show
	// HistoryBytes is what only marks and other restore points show. MarkBytes is the part of it that marks show.
	HistoryBytes uint64 `json:"history_bytes"`
	MarkBytes    uint64 `json:"mark_bytes"`
	TrashBytes   uint64 `json:"trash_bytes"`
	// JournalBytes includes local and kept journals, front logs and the logs of soft masters.
	JournalBytes uint64 `json:"journal_bytes"`
	// OtherBytes is metadata, blocks that await a merge, copies that are not open, and for a node the site's own streams.
	OtherBytes uint64 `json:"other_bytes"`
	// UsedBytes is the sum of all the fields above but MarkBytes.
	UsedBytes uint64 `json:"used_bytes"`
}

// Add adds more to s, and updates UsedBytes.
func (s *Space) Add(more Space) {
	s.ImageBytes += more.ImageBytes
	s.SnapshotBytes += more.SnapshotBytes
	s.HistoryBytes += more.HistoryBytes
	s.MarkBytes += more.MarkBytes
	s.TrashBytes += more.TrashBytes
	s.JournalBytes += more.JournalBytes
	s.OtherBytes += more.OtherBytes
	// MarkBytes is left out, because it is a part of HistoryBytes.
	s.UsedBytes = s.ImageBytes + s.SnapshotBytes + s.HistoryBytes + s.TrashBytes + s.JournalBytes + s.OtherBytes
}

// Disk is the size of a disk that a node writes to, and when it is expected to be full.
type Disk struct {
	TotalBytes uint64 `json:"total_bytes"`
	FreeBytes  uint64 `json:"free_bytes"`
	// ReserveBytes is the part of FreeBytes that writes to images may not use.
	ReserveBytes uint64 `json:"reserve_bytes"`
	// Growth is how many bytes per second the free space has lately shrunk, and FullIn in how many seconds writes will be
	// refused at that rate. Both are absent without steady growth, or with too few samples.
	Growth float64 `json:"growth_bytes_per_second,omitempty"`
	FullIn float64 `json:"full_in_seconds,omitempty"`
	// Observed is over how many seconds Growth was measured.
	Observed float64 `json:"observed_seconds,omitempty"`
	// Sampled is for how many seconds the process has watched the disk, up to a day.
	Sampled float64 `json:"sampled_seconds,omitempty"`
}

// Usage is a host's reply to a [UsageRequest].
type Usage struct {
	// Folder identifies the data folder. The services of a node may share one, or have one each.
	Folder string `json:"folder"`
	// Copies are those in the data folder. Those that the host does not have open are not broken down.
	Copies []CopyUsage `json:"copies"`
	// OtherBytes is what belongs to no directory.
	OtherBytes uint64 `json:"other_bytes"`
	// Streams has the sizes of the open journals as NATS counts them, in case its files are in no host's data folder.
	Streams map[events.DirectoryID]uint64 `json:"streams,omitempty"`
	// Items are those of the directory that the request names, if the host has it open.
	Items []Removable `json:"items,omitempty"`
	// Leftovers has the bytes of the folders into which repairs have moved files, by folder. Other fields count them too.
	Leftovers map[string]uint64 `json:"leftovers,omitempty"`
}

// CopyKind is what a directory's files at a node are for.
type CopyKind string

// The kinds of copies.
const (
	CopyPrimary CopyKind = "primary"
	CopyReplica CopyKind = "replica"
	CopyStandby CopyKind = "standby"
	CopyLocal   CopyKind = "local"   // the content of local images
	CopyStaging CopyKind = "staging" // being filled by a resync or a clone
	CopyKept    CopyKind = "kept"    // replaced, and kept for its diverged writes or its trash
	CopyVault   CopyKind = "vault"   // the past that a replica retains
	CopyClosed  CopyKind = "closed"  // no host has it open: an old copy, or that of a service that is down
	CopyJournal CopyKind = "journal" // the directory's streams and front logs
	CopySoftLog CopyKind = "soft"    // the log of a soft master
)

// CopyUsage is the space that one copy of a directory takes at a node.
type CopyUsage struct {
	ID   events.DirectoryID `json:"id"`
	Node string             `json:"node,omitempty"` // empty for journals on a NATS server that is no host's
	Kind CopyKind           `json:"kind"`
	// Folder is relative to the data folder. It is empty for journals.
	Folder string `json:"folder,omitempty"`
	Space
	// SharedBytes is the size of the files that this copy also uses, but that are counted for its source or for a clone.
	SharedBytes uint64 `json:"shared_bytes,omitempty"`
	// Linked has, by inode, the files that another copy may have too. They are not in Space. Only a host's reply has it.
	Linked map[uint64]Space `json:"linked,omitempty"`
}

// ItemKind is the kind of a [Removable].
type ItemKind string

// The kinds of items.
const (
	ItemImage    ItemKind = "image"
	ItemSnapshot ItemKind = "snapshot"
	ItemMark     ItemKind = "mark"
	ItemTrash    ItemKind = "trash"
)

// Removable is something that takes space in a directory, and that a user can remove.
type Removable struct {
	Kind ItemKind `json:"kind"`
	Name string   `json:"name"` // IMAGE, IMAGE@SNAPSHOT, a mark's name, or the name in the trash
	// FreesBytes is what removing only this frees, once the layers are merged. An image counts with its snapshots.
	FreesBytes uint64 `json:"frees_bytes"`
	// Clones counts the clones that prevent its removal. FreesBytes is zero while there are any.
	Clones int `json:"clones,omitempty"`
}
