package api

import "tidemark/events"

// Quarantine describes an image that a copy has quarantined, because an entry for it can never be applied there.
type Quarantine struct {
	Image string `json:"image"`
	// From is the first entry that the image lacks there. The image shows the state before that entry.
	From  events.Position `json:"from"`
	Since events.Instant  `json:"since"` // when that entry was published
	Cause string          `json:"cause"`
	// Absent is set if the copy has nothing of the image to show.
	Absent bool `json:"absent,omitempty"`
}

// Unreadable is a range of an image that could not be read from a copy's files.
type Unreadable struct {
	Image  string `json:"image"`
	Offset uint64 `json:"offset"` // bytes
	Length uint64 `json:"length"` // bytes
	Cause  string `json:"cause"`
}

// Damage lists what cannot be written to or read from a copy's files.
type Damage struct {
	Aside []Quarantine `json:"images_aside,omitempty"`
	// Unreadable are the first ranges that could not be read at the last attempt.
	Unreadable []Unreadable `json:"unreadable,omitempty"`
	// ReadErrors counts reads of the copy's files that have failed since it was opened.
	ReadErrors uint64 `json:"read_errors,omitempty"`
	// StrayFiles names the files in the copy's folder "layers" that its metadata do not list. They may still contain image
	// data.
	StrayFiles []string `json:"stray_files,omitempty"`
}

// ImageRepair is answered after the whole image was read; see [rpc.OnLong].
const ImageRepair = "image.repair" // ImageRequest -> Repaired

// Repaired is the result of repairing an image and its snapshots. Blocks have 4 KiB.
type Repaired struct {
	Objects  uint64       `json:"objects"`  // read
	Damaged  uint64       `json:"damaged"`  // blocks that could not be read
	Repaired uint64       `json:"repaired"` // damaged blocks that are readable again
	Left     []Unreadable `json:"left"`     // where blocks still cannot be read
}
