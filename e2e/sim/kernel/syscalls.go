package kernel

import (
	"math"
	"os"
	"path/filepath"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// openFile is a descriptor of a file or a folder.
type openFile struct {
	process *Process
	disk    *Disk // nil for the files of no host
	inode   uint64
	flags   int
	private bool // see [Machine.Private]
}

// enter marks the following system calls as the kernel's own, until leave is called.
func (k *Kernel) enter() (leave func()) {
	k.inside = true
	return func() { k.inside = false }
}

// intercept makes a system call for a process.
func (k *Kernel) intercept(c call) (uintptr, syscall.Errno) {
	if k.inside {
		return c.Do()
	}
	fd := int(c.Args[0])
	file := k.files[fd]
	switch c.Trap {
	case unix.SYS_IO_SETUP: // asynchronous I/O completes in real time
		return 0, syscall.ENOSYS
	case unix.SYS_COPY_FILE_RANGE: // the caller then reads and writes
		return 0, syscall.EXDEV
	case unix.SYS_KILL, unix.SYS_GETSOCKOPT, unix.SYS_UNAME:
		return k.identify(&c)
	case unix.SYS_CLOSE:
		if file != nil {
			file.stamp(fd)
			delete(file.process.files, fd)
			delete(k.files, fd)
		}
		return c.Do()
	case unix.SYS_FSYNC, unix.SYS_FDATASYNC:
		if file != nil && file.disk != nil {
			return 0, file.disk.sync(fd, file.inode)
		}
		return c.Do()
	case unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_PWRITEV, unix.SYS_FTRUNCATE, unix.SYS_FALLOCATE:
		if file != nil && file.disk != nil {
			return k.change(&c, file)
		}
		return c.Do()
	}
	if p := Current(); p != nil && pathArguments(c.Trap) != nil {
		return k.callWithPaths(&c, p)
	}
	return c.Do()
}

// identify answers the calls about other processes, and about the host's name.
func (k *Kernel) identify(c *call) (uintptr, syscall.Errno) {
	id := int(c.Args[0])
	switch {
	case c.Trap == unix.SYS_KILL && id >= firstID:
		if k.exited[id-firstID] {
			return 0, syscall.ESRCH
		}
		return 0, 0
	case c.Trap == unix.SYS_GETSOCKOPT && id >= firstID:
		*(*syscall.Ucred)(c.Pointer(3)) = syscall.Ucred{Pid: int32(id)}
		return 0, 0
	}
	result, err := c.Do()
	if p := Current(); c.Trap == unix.SYS_UNAME && p != nil && p.machine.Name != "" {
		copy((*unix.Utsname)(c.Pointer(0)).Nodename[:], p.machine.Name+"\x00")
	}
	return result, err
}

// stamp gives a file that a host may have written that host's time. Only the hook and the watcher ask for it.
func (f *openFile) stamp(fd int) {
	if f.private && f.flags&unix.O_ACCMODE != unix.O_RDONLY {
		now := unix.NsecToTimespec(time.Now().UnixNano())
		defer f.process.kernel.enter()()
		must(unix.UtimesNano(descriptorPath(fd), []unix.Timespec{now, now}))
	}
}

// change makes a call that changes the content of a file.
func (k *Kernel) change(c *call, file *openFile) (uintptr, syscall.Errno) {
	fd, leave := int(c.Args[0]), k.enter()
	var stat syscall.Stat_t
	must(syscall.Fstat(fd, &stat))
	if stat.Nlink > 0 {
		from, to, clearing := changedRange(c, file, stat.Size)
		file.disk.pages.beforeChange(descriptorPath(fd), &stat, from, to, clearing)
	}
	leave()
	result, err := c.Do()
	if err == 0 && file.flags&unix.O_DSYNC != 0 {
		err = file.disk.sync(fd, file.inode)
	}
	return result, err
}

// changedRange returns the bytes that a call writes or clears.
func changedRange(c *call, file *openFile, size int64) (from, to int64, clearing bool) {
	from, length := int64(c.Args[3]), int64(c.Args[2])
	switch c.Trap {
	case unix.SYS_FTRUNCATE:
		return int64(c.Args[1]), math.MaxInt64, true
	case unix.SYS_FALLOCATE:
		if c.Args[1]&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) == 0 {
			return 0, 0, true // only the size changes
		}
		return int64(c.Args[2]), int64(c.Args[2] + c.Args[3]), true
	case unix.SYS_WRITE:
		var err error
		from, err = syscall.Seek(int(c.Args[0]), 0, unix.SEEK_CUR)
		must(err)
	case unix.SYS_PWRITEV:
		length = 0
		for _, piece := range unsafe.Slice((*unix.Iovec)(c.Pointer(1)), c.Args[2]) {
			length += int64(piece.Len)
		}
	}
	if file.flags&unix.O_APPEND != 0 {
		from = size
	}
	return from, from + length, false
}

// pathArguments returns which arguments of a call are paths. The argument before each is its folder, if there is one.
func pathArguments(trap uintptr) []int {
	switch trap {
	case unix.SYS_OPENAT, unix.SYS_NEWFSTATAT, unix.SYS_STATX, unix.SYS_MKDIRAT, unix.SYS_MKNODAT, unix.SYS_UNLINKAT,
		unix.SYS_READLINKAT, unix.SYS_FCHMODAT, unix.SYS_FCHOWNAT, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_UTIMENSAT:
		return []int{1}
	case unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2, unix.SYS_LINKAT:
		return []int{1, 3}
	case unix.SYS_STATFS:
		return []int{0}
	}
	return nil
}

// resolve returns the absolute path in an argument, which it leads to the host's own file if there is one.
func resolve(c *call, i int, m *Machine) string {
	path := unix.BytePtrToString((*byte)(c.Pointer(i)))
	if !filepath.IsAbs(path) {
		folder := Root
		if i > 0 && int32(c.Args[i-1]) != unix.AT_FDCWD {
			folder, _ = os.Readlink(descriptorPath(int(c.Args[i-1]))) // the call fails too
		}
		return filepath.Join(folder, path)
	}
	for public, own := range m.Private {
		if contains(public, path) {
			path = own + path[len(public):]
			c.SetPath(i, path)
			break
		}
	}
	return filepath.Clean(path)
}

// isPrivate reports whether a real path is that of one of the host's own files.
func (m *Machine) isPrivate(path string) bool {
	for _, own := range m.Private {
		if contains(own, path) {
			return true
		}
	}
	return false
}

func (k *Kernel) callWithPaths(c *call, p *Process) (uintptr, syscall.Errno) {
	defer k.enter()()
	var source, path string
	for _, i := range pathArguments(c.Trap) {
		source, path = path, resolve(c, i, p.machine)
	}
	private := p.machine.isPrivate(path)
	done := k.beforeNameChange(c, nameChange{path: path, source: source})
	result, err := c.Do()
	if err != 0 {
		return result, err
	}
	done()
	if c.Trap == unix.SYS_OPENAT {
		var stat syscall.Stat_t
		fd := int(result)
		must(syscall.Fstat(fd, &stat))
		k.files[fd] = &openFile{process: p, disk: k.disks[stat.Dev], inode: stat.Ino, flags: int(c.Args[2]), private: private}
		p.files[fd] = true
	}
	return result, 0
}

// beforeNameChange saves what a call with paths is about to destroy. It returns what to call if the call succeeds.
func (k *Kernel) beforeNameChange(c *call, change nameChange) (done func()) {
	done = func() {}
	switch c.Trap {
	case unix.SYS_OPENAT:
		if c.Args[2]&(unix.O_CREAT|unix.O_TRUNC) == 0 {
			return done
		}
	case unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2:
		change.renames = true
	case unix.SYS_MKDIRAT, unix.SYS_UNLINKAT, unix.SYS_LINKAT:
	default:
		return done
	}
	var stat syscall.Stat_t
	if syscall.Stat(filepath.Dir(change.path), &stat) != nil || k.disks[stat.Dev] == nil {
		return done
	}
	disk := k.disks[stat.Dev]
	if c.Trap != unix.SYS_OPENAT || syscall.Stat(change.path, &stat) != nil {
		return disk.names.beforeChange(change)
	}
	if c.Args[2]&unix.O_TRUNC != 0 {
		disk.pages.beforeChange(change.path, &stat, 0, math.MaxInt64, true)
	}
	return done
}
