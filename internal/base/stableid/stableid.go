// Package stableid derives the UUIDs of images, snapshots and domains from values that all copies store alike. So the
// stores, gateways and devices of every release have them without recording them. A derivation must never change.
package stableid

import (
	"crypto/sha1"
	"crypto/sha256"
	"fmt"
	"uuid"
)

// Image returns the UUID of the image with a number in the directory with a history.
func Image(history string, image uint64) string { return derive("image %s %d", history, image) }

// Snapshot returns the UUID of the snapshot with a number, a position in the journal, and a time in nanoseconds.
func Snapshot(snapshot, position uint64, created int64) string {
	return derive("snapshot %d %d %d", snapshot, position, created)
}

// OfURL returns the UUID of version 5 for a URL or a URN.
func OfURL(url string) string { return named("6ba7b811-9dad-11d1-80b4-00c04fd430c8", url) }

// OfHost returns the UUID of version 5 for a host's name.
func OfHost(name string) string { return named("6ba7b810-9dad-11d1-80b4-00c04fd430c8", name) }

// named hashes a name in a namespace into a UUID of version 5.
func named(namespace, name string) string {
	space := uuid.MustParse(namespace)
	sum := sha1.Sum(append(space[:], name...))
	return withVersion(uuid.UUID(sum[:]), 5)
}

// derive hashes a text into a UUID of version 8.
func derive(format string, parts ...any) string {
	sum := sha256.Sum256(fmt.Appendf(nil, format, parts...))
	return withVersion(uuid.UUID(sum[:]), 8)
}

// withVersion sets the version and the variant of RFC 9562.
func withVersion(id uuid.UUID, version byte) string {
	id[6] = id[6]&0x0f | version<<4
	id[8] = id[8]&0x3f | 0x80
	return id.String()
}
