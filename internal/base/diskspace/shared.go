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

// shares reports whether writing to one takes space from the other. Each subvolume of btrfs and each dataset of ZFS has a
// device number of its own, so only their free space shows that two are in one pool.
func (f Filesystem) shares(other Filesystem) bool {
	pooled := f.kind == other.kind && (f.kind == unix.BTRFS_SUPER_MAGIC || f.kind == zfsMagic)
	drift := max(f.free, other.free) - min(f.free, other.free)
	return f.device == other.device || (pooled && drift <= poolDriftBytes)
}

// SharedWith returns [Disks.Check] for only those disks from which a file system takes its space, or nil if there is none.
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
