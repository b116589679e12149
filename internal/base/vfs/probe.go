package vfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Feature is something that the store uses and that not every file system has.
type Feature string

// The features.
const (
	SparseFiles  Feature = "sparse files"
	HolePunching Feature = "hole punching"
	HardLinks    Feature = "hard links"
	MemoryMaps   Feature = "shared memory maps"
	FolderSync   Feature = "folder sync"
	FileLocks    Feature = "file locks"
)

// Traits describes the file system of a folder.
type Traits struct {
	// Type is its name, such as "xfs", or its magic number in hex.
	Type        string
	CopyOnWrite bool
	Lacks       []Feature
}

const zfsMagic = 0x2fc12fc1

// identify returns the traits that follow from the type of a folder's file system.
func identify(dir string) (Traits, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return Traits{}, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return traitsOf(uint32(stat.Type)), nil //nolint:gosec // the magic has 32 bits
}

func traitsOf(magic uint32) Traits {
	known := map[uint32]Traits{
		unix.EXT4_SUPER_MAGIC:      {Type: "ext4"},
		unix.XFS_SUPER_MAGIC:       {Type: "xfs"},
		unix.BTRFS_SUPER_MAGIC:     {Type: "btrfs", CopyOnWrite: true},
		zfsMagic:                   {Type: "zfs", CopyOnWrite: true},
		unix.BCACHEFS_SUPER_MAGIC:  {Type: "bcachefs", CopyOnWrite: true},
		unix.NFS_SUPER_MAGIC:       {Type: "nfs"},
		unix.FUSE_SUPER_MAGIC:      {Type: "fuse"},
		unix.TMPFS_MAGIC:           {Type: "tmpfs"},
		unix.RAMFS_MAGIC:           {Type: "ramfs"},
		unix.OVERLAYFS_SUPER_MAGIC: {Type: "overlay"},
	}
	if t, ok := known[magic]; ok {
		return t
	}
	return Traits{Type: fmt.Sprintf("%#x", magic)}
}

// CopiesOnWrite reports whether a folder is known to be on a file system that never overwrites a block in place.
func CopiesOnWrite(dir string) bool {
	t, err := identify(dir)
	return err == nil && t.CopyOnWrite
}

// probeBytes is the size of the probe's file, of which it writes only one page.
const probeBytes = 1 << 20

// Probe finds out which file system a folder is on, and which of the features that the store uses it lacks. It tries
// each [Feature] on a temporary file called name, which it creates in that folder and removes again. Nothing else may
// use that name, or the name with ".link" appended. After an error, such as a full disk, the result is incomplete.
func Probe(name string) (t Traits, err error) {
	dir := filepath.Dir(name)
	link := name + ".link"
	if t, err = identify(dir); err != nil {
		return t, err
	}
	remove := func() error { return errors.Join(os.RemoveAll(name), os.RemoveAll(link)) }
	// A process that was killed during a probe may have left the files.
	if err := remove(); err != nil {
		return t, err
	}
	plain, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, fileMode)
	if err != nil {
		return t, ExplainFileLimit(err)
	}
	f := osFile{plain}
	defer func() { err = errors.Join(err, f.Close(), remove()) }()

	tests := []struct {
		feature Feature
		try     func() error
	}{
		{SparseFiles, f.trySparse},
		{HolePunching, f.tryPunch},
		{MemoryMaps, f.tryMap},
		{FileLocks, func() error {
			return control(plain, func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) })
		}},
		{HardLinks, func() error { return os.Link(name, link) }},
		{FolderSync, func() error { return OS().SyncDir(dir) }},
	}
	for _, test := range tests {
		if err := test.try(); unsupported(err) {
			t.Lacks = append(t.Lacks, test.feature)
		} else if err != nil {
			return t, fmt.Errorf("try %s: %w", test.feature, err)
		}
	}
	return t, nil
}

// unsupported reports whether err is one of the errors that file systems return for a call that they lack.
func unsupported(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENODEV) ||
		errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOLCK)
}

// trySparse returns [errors.ErrUnsupported] if a file takes space for a size that was never written.
func (f osFile) trySparse() error {
	if err := f.Truncate(probeBytes); err != nil {
		return err
	}
	var stat unix.Stat_t
	if err := control(f.File, func(fd int) error { return unix.Fstat(fd, &stat) }); err != nil {
		return err
	}
	if stat.Blocks*512 >= probeBytes {
		return errors.ErrUnsupported
	}
	return nil
}

func (f osFile) tryPunch() error {
	if _, err := f.WriteAt([]byte{1}, 0); err != nil {
		return err
	}
	return f.punch(0, probeBytes)
}

// tryMap tests whether the file can be mapped into memory, shared and read-only, as bbolt maps a store's metadata.
func (f osFile) tryMap() error {
	return control(f.File, func(fd int) error {
		mapped, err := unix.Mmap(fd, 0, probeBytes, unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		return unix.Munmap(mapped)
	})
}
