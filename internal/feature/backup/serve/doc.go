// Package serve offers the backups of a repository as NBD exports, without a site. It never writes to the repository.
//
//	device ─► overlay (a guest's writes) ─► image ─► objects: memory ─► scratch folder ─► repository
//
// Opening an export reads only heads. Lists and chunks are fetched when a read needs them.
//
// # The scratch folder
//
//	lock
//	HASH/pin.json       for each directory, by the hash of its name: the head of the backup that its writes belong to
//	HASH/N.data, N.map  the overlay of that backup's image N
//	fetched/HASH        a list or a chunk, with a checksum; only a copy
//
// HASH is the first 16 bytes of a name's SHA-256. N.data has the writes at their own offsets. N.map has two bits for each
// 512 bytes, the lowest first: 0 is unchanged, 1 written, 2 zeroed. A fetched file ends with its checksum of 4 bytes.
//
// The first request for data of a directory creates its overlays, and then the pin, which commits them.
//
// # When a step fails
//
//   - The repository does not answer, or refuses: reads that need it wait and try again. Writes of whole sectors and
//     flushes never need it.
//   - An object is missing or damaged: the reads that need it get EIO. Nothing remembers that, so a repair counts at once.
//   - The process is killed: every write that was answered is in the files.
//   - The power fails: every flushed write is. Each other sector has its old or its new content.
//   - The scratch folder's disk is full: a write gets ENOSPC, and may be repeated.
//   - A sync fails: that overlay takes no more changes, because the kernel may have dropped earlier ones.
//
// # Files
//
//	exports   exports.go
//	sessions  device.go readahead.go
//	moments   moment.go fetch.go
//	images    image.go overlay.go
//	objects   objects.go cache.go scratch.go
package serve
