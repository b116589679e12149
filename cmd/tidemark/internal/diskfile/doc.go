// Package diskfile reads and writes disks outside Tidemark: files, block devices and pipes. It knows nothing of sites.
//
// A [Source] is raw unless the user names a format. Its header is read only to refuse it, never to choose a format: a
// guest can write any header into a raw disk, and so name a file of the host. qemu-img reads the other formats. It
// opens some of the files that a header names even to describe the disk, so this package looks for such names first.
//
// A [Target] gets a raw disk. Both leave out zeroes where they can.
package diskfile
