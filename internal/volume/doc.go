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
// A call finds an image by its name once, and then uses its UUID. Only drafts and deleted volumes are changed by name,
// because one that has been renamed is in another state. The site removes a deleted volume's image with its last snapshot.
//
// # Owning a directory
//
// A directory's history may be all that is left of a volume whose image was removed by mistake. So an empty directory
// proves nothing, and a history goes only in the call that deletes the image which owns the directory. A new volume owns
// it, unless it finds a history or a schedule there that no image owns. It takes the directory from the deleted volumes of
// its name, and its deletion gives that back. When an operator removes a volume's image, the site takes the directory from
// all others. A call that is killed may thus leave an empty directory with a history. The volumes' schedule too goes only
// with an owner, because a restore brings back an image, and no schedule.
//
// An owner's metadata have its own UUID, so an image that is adopted, or restored from a backup or the trash, owns nothing.
//
// # Formatting
//
// A device is formatted if the site proves that its image has no data, or if a format has begun and not ended, and has
// left no file system. Those are two metadata keys, which are set and never removed: a request of a host that has lost the
// volume may arrive at any time later, and must not make a format look unfinished.
//
// # Files
//
//	host       host.go
//	           stale.go superblock*.go
//	lookup     missing.go
//	site       create.go settings.go copies.go delete.go ownership.go snapshots.go site.go
//	requests   directory.go
//	kernel     filesystem.go
//	           mounts.go
//	names      names.go options.go
package volume
