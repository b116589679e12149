package api

import "tidemark/events"

// Aside is an image that a copy has set aside, because an entry about it can never be applied
// there.
type Aside struct {
	Image string `json:"image"`
	// From is the first entry that the image lacks there: it shows what was before that.
	From  events.Position `json:"from"`
	Since events.Instant  `json:"since"` // when that entry was published
	Cause string          `json:"cause"`
	// Absent: nothing of the image is there that could be shown.
	Absent bool `json:"absent,omitempty"`
}

// Unreadable is a place of an image that could not be read from a copy's files.
type Unreadable struct {
	Image  string `json:"image"`
	Offset uint64 `json:"offset"` // bytes
	Length uint64 `json:"length"` // bytes
	Cause  string `json:"cause"`
}

// Damage is what a copy's files cannot take or give.
type Damage struct {
	Aside []Aside `json:"images_aside,omitempty"`
	// Unreadable are places that could not be read when that was last tried: the first ones.
	Unreadable []Unreadable `json:"unreadable,omitempty"`
	// ReadErrors counts reads of the copy's files that have failed since it was opened.
	ReadErrors uint64 `json:"read_errors,omitempty"`
	// StrayFiles are names in the copy's folder layers, of files that its metadata do not know
	// and that may yet hold data of images.
	StrayFiles []string `json:"stray_files,omitempty"`
}

// ImageRepair is answered when all of an image was read: see [OnLong].
const ImageRepair = "image.repair" // ImageRequest -> Repaired

// Repaired is what a repair of an image found, its snapshots included. Blocks have 4 KiB.
type Repaired struct {
	Objects  uint64       `json:"objects"`  // read
	Damaged  uint64       `json:"damaged"`  // blocks that could not be read
	Repaired uint64       `json:"repaired"` // of those, how many can be now
	Left     []Unreadable `json:"left"`     // where blocks still cannot be read
}
