package diskspace

import (
	"slices"

	"golang.org/x/sys/unix"
)

const (
	zfsMagic = 0x2fc12fc1
	// poolDriftBytes is by how much the free space of a pool may change between two measurements.
	poolDriftBytes = 64 << 20
)

// Filesystem says where a folder takes its space from.
type Filesystem struct {
	device uint64
	kind   uint32 // the magic number of statfs
	free   uint64 // bytes
}

// FilesystemOf describes the file system of a folder, or of the nearest one above it that exists.
func FilesystemOf(folder string) (Filesystem, error) {
	folder, system, err := statNearest(folder)
	if err != nil {
		return Filesystem{}, err
	}
	var file unix.Stat_t
	err = unix.Stat(folder, &file)
	return Filesystem{device: file.Dev, kind: uint32(system.Type), free: system.Bavail * uint64(system.Bsize)}, err
}

// shares reports whether two file systems take their space from the same storage, so that writing to one leaves less
// for the other. Normally they then have the same device number. But each btrfs subvolume and each ZFS dataset has a
// device number of its own, so two of these count as sharing a pool if they report nearly the same free space.
func (f Filesystem) shares(other Filesystem) bool {
	pooled := f.kind == other.kind && (f.kind == unix.BTRFS_SUPER_MAGIC || f.kind == zfsMagic)
	drift := max(f.free, other.free) - min(f.free, other.free)
	return f.device == other.device || (pooled && drift <= poolDriftBytes)
}

// SharedWith finds the watched disks that share their space with the file system f. It returns a function that, like
// [Disks.Check], fails if one of those disks is too full for a class of writes. It returns nil if no watched disk
// shares its space with f.
func (d *Disks) SharedWith(f Filesystem) (check func(Use) error) {
	if d == nil {
		return nil
	}
	var folders []string
	for _, p := range d.locations {
		if p.folder == "" {
			continue
		}
		if own, err := FilesystemOf(p.folder); err == nil && own.shares(f) {
			folders = append(folders, p.folder)
		}
	}
	if len(folders) == 0 {
		return nil
	}
	return func(u Use) error {
		return d.check(u, func(p location) bool { return slices.Contains(folders, p.folder) }, 0)
	}
}
