package api

// ConflictImagesMax bounds the conflict images that a directory's status lists. The others are listed once these are
// gone.
const ConflictImagesMax = 16

// SoftMasterPrefix begins the name that a soft master has as a client of a directory. Its node's name follows.
const SoftMasterPrefix = "soft master at "

// ConflictImage is an image with writes that the directory has not taken. It is listed until an operator has removed or
// renamed it, and only by the host at which that can be done.
type ConflictImage struct {
	Image string `json:"image"`
	Of    string `json:"conflict_of"` // the image that the writes were meant for
	// Client is the name, or else the ID, of the client whose writes were refused. It is empty if Resync is set.
	Client string `json:"client,omitempty"`
	// HasSnapshots is set if snapshots prevent its removal.
	HasSnapshots bool `json:"has_snapshots,omitempty"`
	// Resync is set for an image of a copy that a resync has replaced. It exists at one node, and cannot be renamed.
	Resync bool `json:"kept_by_resync,omitempty"`
}
