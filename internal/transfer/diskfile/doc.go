// Package diskfile reads and writes disks outside Tidemark: files, block devices and pipes. It knows nothing of sites.
//
// A [Source] is raw unless the user names a format. Its header is read only to refuse it, never to choose a format: a
// guest can write any header into a raw disk, and so name a file of the host. qemu-img reads the other formats. It
// opens some of the files that a header names even to describe the disk, so this package looks for such names first.
// The archives, backups and other files that qemu-img cannot read are rows of a table, in container.go.
//
// qemu reads zeroes beyond the end of a file, and `qemu-img check` looks at neither backing files nor flat extents, and
// passes a file that ends within a table or a cluster. So a [Conversion] follows the tables of every file itself, and
// refuses one that ends before something that they point to. It warns where nothing records a file's length.
//
// A [Target] gets a raw disk. Both leave out zeroes where they can.
package diskfile
