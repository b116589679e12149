// Package volume is what the Docker plugin and the CSI driver share. A volume is an image that a driver has made, in a
// directory of its own or in that of a group. [Site] manages volumes over the bus, and [Host] mounts them.
//
// The package keeps no state: every call reads what it needs from the site and the kernel. A call that has failed or was
// killed can be repeated, and then does what is left.
//
// # States
//
// An image's name says what state its volume is in, so each change of state is one rename:
//
//	disk~new-DIGEST   being created; the digest is that of its size and source
//	disk              the volume
//	disk~deleted-N    deleted, and kept for its snapshots; N is the image's number
//
// The metadata key "volume" marks an image as a volume. Any other image is never changed or removed, and keeps its
// directory in place.
//
// # Formatting
//
// A device is formatted if the site proves that its image has no data, or if a format has begun and not ended, and has
// left no file system. Those are two metadata keys, which are set and never removed: a request of a host that has lost the
// volume may arrive at any time later, and must not make a format look unfinished.
//
// # Files
//
//	host       host.go filesystem.go
//	           stale.go compat.go superblock*.go
//	           mounts.go
//	lookup     missing.go
//	site       create.go delete.go snapshots.go site.go
//	requests   directory.go
//	names      names.go options.go
package volume
