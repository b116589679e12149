// Package volumeimage has what the site must know of the images that volume drivers make. Package volume describes them.
package volumeimage

import (
	"encoding/json"
	"regexp"
	"strings"
)

// The keys of an image's metadata.
const (
	// KeyRecord marks an image as a volume.
	KeyRecord = "volume"
	// KeySource is the id of the volume or snapshot from which a volume is cloned.
	KeySource = "volume.source"
	// KeyOwnsDirectory is the image's own UUID if it owns its directory, so that a copy of the metadata proves nothing.
	KeyOwnsDirectory = "volume.owns-directory"
)

// Disowned is the value of [KeyOwnsDirectory] if the directory's history may have a volume that no driver has deleted.
const Disowned = "false"

const (
	// DraftInfix is in the name of an image that is becoming a volume.
	DraftInfix = "~new-"
	// DeletedInfix and the image's number end the name of a deleted volume's image.
	DeletedInfix = "~deleted-"
	// WorkPrefix begins the names of the snapshots that a driver takes for the length of one call.
	WorkPrefix = "~volume-"
	// Schedule is the name of the schedule that a driver creates.
	Schedule = "volume"
)

var (
	deletedName   = regexp.MustCompile(`.` + DeletedInfix + `[0-9]+$`)
	scheduledName = regexp.MustCompile(`^(.+)-[0-9]{8}T[0-9]{6}Z(-[0-9]+)?$`)
	backupName    = regexp.MustCompile(`^backup-.+-[0-9]{8}T[0-9]{6}Z-[0-9a-f]{16}$`)
)

// IsDeleted reports whether an image is only the remains of a volume that a driver has deleted. An image that has a
// second name is still in use under that name, and does not count.
func IsDeleted(names []string, metadata map[string]string) bool {
	return len(names) == 1 && deletedName.MatchString(names[0]) && metadata[KeyRecord] != ""
}

// IsPresent reports whether an image is a volume that is neither being created nor deleted.
func IsPresent(name string, metadata map[string]string) bool {
	return metadata[KeyRecord] != "" && !strings.Contains(name, DraftInfix) && !deletedName.MatchString(name)
}

// OwnsDirectory reports whether the volume with the given UUID owns its directory, so that the directory's history and
// schedule may be deleted with the volume. The volumes that release 0.3.0 has stored lack [KeyOwnsDirectory].
// Without that key, any volume that a driver has made counts as an owner.
func OwnsDirectory(uuid string, metadata map[string]string) bool {
	if owns, ok := metadata[KeyOwnsDirectory]; ok {
		return owns == uuid
	}
	return IsDriversRecord(metadata[KeyRecord])
}

// IsDriversRecord reports whether text, the value of [KeyRecord], was written by a volume driver. A driver records the
// time of creation, while an operator's record that adopts an existing image does not.
func IsDriversRecord(text string) bool {
	var record struct {
		Created string `json:"created"`
	}
	return json.Unmarshal([]byte(text), &record) == nil && record.Created != ""
}

// IsAutomatic reports whether a snapshot was taken automatically, and so may be deleted with its volume unless it is
// protected. That applies to a driver's temporary snapshots, to those of the volumes' schedule or of a tree's schedule,
// and to those taken for a backup. group is set for a snapshot of the whole directory. ofTree reports whether a
// schedule belongs to a tree of directories.
func IsAutomatic(snapshot string, group bool, ofTree func(schedule string) bool) bool {
	if !group {
		return strings.HasPrefix(snapshot, WorkPrefix)
	}
	if m := scheduledName.FindStringSubmatch(snapshot); m != nil {
		return m[1] == Schedule || ofTree(m[1])
	}
	return backupName.MatchString(snapshot)
}
