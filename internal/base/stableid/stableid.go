// Package stableid derives the UUIDs of images and snapshots from values that all copies store alike. So the stores,
// gateways and devices of every release have them without recording them. A derivation must never change.
package stableid

import (
	"crypto/sha256"
	"fmt"
)

// Image returns the UUID of the image with a number in the directory with a history.
func Image(history string, image uint64) string { return derive("image %s %d", history, image) }

// Snapshot returns the UUID of the snapshot with a number, a position in the journal, and a time in nanoseconds.
func Snapshot(snapshot, position uint64, created int64) string {
	return derive("snapshot %d %d %d", snapshot, position, created)
}

// derive hashes a text into a UUID of version 8 (RFC 9562).
func derive(format string, parts ...any) string {
	b := sha256.Sum256(fmt.Appendf(nil, format, parts...))
	b[6] = b[6]&0x0f | 0x80 // the version
	b[8] = b[8]&0x3f | 0x80 // the variant
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}
