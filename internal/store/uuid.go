package store

import (
	"crypto/sha256"
	"fmt"

	"tidemark/events"
)

// uuidLength is that of a UUID's text.
const uuidLength = 36

// deriveUUID hashes values that all copies store alike into a UUID of version 8 (RFC 9562), so stores of every release
// have UUIDs. Backups record them, so the hashed input must never change.
func deriveUUID(format string, parts ...any) string {
	b := sha256.Sum256(fmt.Appendf(nil, format, parts...))
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// SnapshotUUID identifies a snapshot, and so its content. Numbers and even positions can repeat after a history has
// split or lost its end, but the creation time in nanoseconds does not.
func SnapshotUUID(id events.SnapshotID, position events.Position, created events.Instant) string {
	return deriveUUID("snapshot %d %d %d", uint64(id), uint64(position), int64(created))
}

// UUID returns the snapshot's [SnapshotUUID].
func (s *Snapshot) UUID() string { return SnapshotUUID(s.id, s.position, s.created) }

// ImageUUID identifies an image within a history. Images that the two sides of a split have created can have the same.
func (id Identity) ImageUUID(image events.ImageID) string {
	return deriveUUID("image %s %d", id.History, uint64(image))
}
