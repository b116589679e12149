package kernel

import (
	"fmt"
	"os"
	"syscall"
)

const diskBytes = 32 << 30

// Disk is a file system in memory, named by its folder.
type Disk string

// NewDisk mounts an empty disk.
func NewDisk(folder string) (Disk, error) {
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return "", err
	}
	return Disk(folder), Disk(folder).mount(0, diskBytes)
}

func (d Disk) mount(flags uintptr, bytes uint64) error {
	options := fmt.Sprintf("size=%d,nr_inodes=1m,mode=700", bytes)
	if err := syscall.Mount("tmpfs", string(d), "tmpfs", flags, options); err != nil {
		return fmt.Errorf("mount a tmpfs at %s, in a user namespace: %w", d, err)
	}
	return nil
}

// Usage returns the bytes and the files that are in use.
func (d Disk) Usage() (bytes, files uint64, err error) {
	var s syscall.Statfs_t
	err = syscall.Statfs(string(d), &s)
	return (s.Blocks - s.Bfree) * uint64(s.Bsize), s.Files - s.Ffree, err
}

// Fill shrinks the disk until only so many bytes are free.
func (d Disk) Fill(free uint64) error {
	used, _, err := d.Usage()
	if err != nil {
		return err
	}
	return d.mount(syscall.MS_REMOUNT, max(1, used+free)) // a size of zero has no limit
}

// Free undoes [Disk.Fill].
func (d Disk) Free() error { return d.mount(syscall.MS_REMOUNT, diskBytes) }

// Hide leaves an empty folder in the disk's place, as an unmounted file system does.
func (d Disk) Hide() error { return d.mount(0, diskBytes) }

// Show undoes [Disk.Hide].
func (d Disk) Show() error { return syscall.Unmount(string(d), syscall.MNT_DETACH) }
