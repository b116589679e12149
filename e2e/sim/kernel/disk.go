package kernel

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"syscall"
	"time"
)

const (
	diskBytes = 32 << 30
	// syncDelayMax bounds how long a healthy sync takes. Without a delay, no fault could fall between a write and its sync.
	syncDelayMax = time.Millisecond
	// As in Linux, a change reaches the disk by itself after writebackPeriods, and before one more has passed.
	writebackPeriod  = 5 * time.Second
	writebackPeriods = 6
)

// Disk is a file system in memory. It remembers how to undo each change that is not synced.
type Disk struct {
	Folder string
	Syncs  Syncs

	kernel *Kernel
	full   bool
	pages  dirtyPages
	names  dirtyNames
}

// Syncs says how a disk syncs. The zero value is healthy.
type Syncs struct {
	Delay time.Duration
	// Fail makes them return EIO. The changes stay unsynced, and a later sync may still save them.
	Fail bool
}

// Longest returns how long a sync may take.
func (s Syncs) Longest() time.Duration { return s.Delay + syncDelayMax }

// NewDisk mounts an empty disk.
func (k *Kernel) NewDisk(folder string) (*Disk, error) {
	var stat syscall.Stat_t
	if err := errors.Join(os.MkdirAll(folder, 0o700), mount(folder, 0, diskBytes), syscall.Stat(folder, &stat)); err != nil {
		return nil, err
	}
	k.disks[stat.Dev] = &Disk{Folder: folder, kernel: k, pages: dirtyPages{}}
	return k.disks[stat.Dev], nil
}

func mount(folder string, flags uintptr, bytes uint64) error {
	options := fmt.Sprintf("size=%d,nr_inodes=1m,mode=700", bytes)
	if err := syscall.Mount("tmpfs", folder, "tmpfs", flags, options); err != nil {
		return fmt.Errorf("mount a tmpfs at %s, in a user namespace: %w", folder, err)
	}
	return nil
}

// Usage returns the bytes and the files that are in use.
func (d *Disk) Usage() (bytes, files uint64, err error) {
	var s syscall.Statfs_t
	err = syscall.Statfs(d.Folder, &s)
	return (s.Blocks - s.Bfree) * uint64(s.Bsize), s.Files - s.Ffree, err
}

// Fill shrinks the disk until only so many bytes are free.
func (d *Disk) Fill(free uint64) error {
	used, _, err := d.Usage()
	if err != nil {
		return err
	}
	d.full = true
	return mount(d.Folder, syscall.MS_REMOUNT, max(1, used+free)) // a size of zero has no limit
}

// Exhausted reports whether no byte is free.
func (d *Disk) Exhausted() bool {
	var s syscall.Statfs_t
	must(syscall.Statfs(d.Folder, &s))
	return s.Bfree == 0
}

// Free undoes [Disk.Fill].
func (d *Disk) Free() error {
	d.full = false
	return mount(d.Folder, syscall.MS_REMOUNT, diskBytes)
}

// Hide leaves an empty folder in the disk's place, as an unmounted file system does.
func (d *Disk) Hide() error { return mount(d.Folder, 0, diskBytes) }

// Show undoes [Disk.Hide].
func (d *Disk) Show() error { return syscall.Unmount(d.Folder, syscall.MNT_DETACH) }

// CutPower undoes all unsynced changes, or a random part of them, and describes each. No process may have a file open.
func (d *Disk) CutPower() (lost []string, err error) {
	defer d.kernel.enter()()
	if d.full { // old content may need more space
		var s syscall.Statfs_t
		if err := errors.Join(syscall.Statfs(d.Folder, &s), d.Free()); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, d.Fill(s.Bfree*uint64(s.Bsize))) }()
	}
	keptPercent := []int{0, 0, 50, 90}[rand.N(4)]
	names := len(d.names.changes) // the file system's journal commits them in order, whatever becomes of the pages
	return d.undo([]int{0, names, rand.N(names + 1)}[rand.N(3)], func() bool { return rand.N(100) < keptPercent })
}

// undo undoes all but the oldest unsynced changes of names, and those of content for which kept returns false.
func (d *Disk) undo(namesKept int, kept func() bool) (lost []string, err error) {
	if lost, err = d.names.undo(d.Folder, namesKept, d.pages.move); err != nil {
		return lost, err
	}
	lostPages, err := d.pages.undo(d.Folder, kept)
	return append(lost, lostPages...), err
}

// sync makes the changes durable that a file or a folder has had until now, and its name.
func (d *Disk) sync(fd int, inode uint64) syscall.Errno {
	leave := d.kernel.enter()
	pagesSynced, namesSynced := d.pages.beginSync(inode), d.names.beginSync(fd)
	leave()
	time.Sleep(d.Syncs.Delay + rand.N(syncDelayMax))
	if d.Syncs.Fail {
		return syscall.EIO
	}
	pagesSynced()
	namesSynced()
	return 0
}

func (k *Kernel) writeBack() {
	for range time.Tick(writebackPeriod) {
		for _, d := range k.disks {
			if !d.Syncs.Fail {
				d.pages.age()
				d.names.age()
			}
		}
	}
}

// must ends the simulator at an error of its own.
func must(err error) {
	if err != nil {
		panic(fmt.Sprint("the simulator's kernel: ", err))
	}
}
