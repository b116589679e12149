package volume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
)

// Mount is an entry of the kernel's table of mounts.
type Mount struct {
	Target     string
	Root       string // the folder of the file system that Target shows; not "/" for most bind mounts
	FileSystem string
	Device     uint64 // as in stat(2)
	ReadOnly   bool
}

// ReadMounts returns the mounts that a process sees, the newest last. process is its number, or "self".
func ReadMounts(process string) ([]Mount, error) {
	text, err := os.ReadFile(filepath.Join("/proc", process, "mountinfo"))
	if err != nil {
		return nil, err
	}
	return parseMounts(string(text))
}

// parseMounts parses a file mountinfo; see proc_pid_mountinfo(5).
func parseMounts(text string) (all []Mount, _ error) {
	mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(text), nil)
	for _, m := range mounts {
		options := strings.Split(m.Options+","+m.VFSOptions, ",")
		all = append(all, Mount{
			Target: m.Mountpoint, Root: m.Root, FileSystem: m.FSType, Device: unix.Mkdev(uint32(m.Major), uint32(m.Minor)),
			ReadOnly: slices.Contains(options, "ro"),
		})
	}
	return all, err
}

// MountAt returns the topmost mount at a path, and whether there is one. It does not touch the mounted file system, which
// may have failed.
func MountAt(path string) (_ Mount, ok bool, _ error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return Mount{}, false, err
	}
	parent, err := filepath.EvalSymlinks(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return Mount{}, false, nil
	} else if err != nil {
		return Mount{}, false, err
	}
	all, err := ReadMounts("self")
	for _, m := range slices.Backward(all) {
		if m.Target == filepath.Join(parent, filepath.Base(path)) {
			return m, true, nil
		}
	}
	return Mount{}, false, err
}

// mountsOf returns the mounts of the device at a path.
func mountsOf(path string) ([]Mount, error) {
	number, err := DeviceNumber(path)
	if err != nil {
		return nil, err
	}
	all, err := ReadMounts("self")
	return slices.DeleteFunc(all, func(m Mount) bool { return m.Device != number }), err
}

// Unmount unmounts whatever is mounted at a path, and leaves the path. Nothing to unmount is no error.
func Unmount(target string) error {
	for {
		m, mounted, err := MountAt(target)
		if !mounted {
			return err
		}
		if err := unix.Unmount(m.Target, 0); errors.Is(err, unix.EBUSY) {
			return fault.New(fault.Busy, "%s cannot be unmounted: a process uses it", target)
		} else if err != nil {
			return &fs.PathError{Op: "unmount", Path: target, Err: err}
		}
	}
}

// Stats says how full a file system is.
type Stats struct{ Bytes, Inodes Usage }

// Usage counts bytes or inodes. Used and Available leave out what the file system reserves.
type Usage struct{ Total, Used, Available uint64 }

// Statistics returns the usage of the file system that contains a path.
func Statistics(path string) (Stats, error) {
	var s unix.Statfs_t
	if err := unix.Statfs(path, &s); errors.Is(err, fs.ErrNotExist) {
		return Stats{}, fault.New(fault.NotFound, "there is no path %s", path)
	} else if err != nil {
		return Stats{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	block := uint64(s.Bsize)
	return Stats{
		Bytes:  Usage{Total: s.Blocks * block, Used: (s.Blocks - s.Bfree) * block, Available: s.Bavail * block},
		Inodes: Usage{Total: s.Files, Used: s.Files - s.Ffree, Available: s.Ffree},
	}, nil
}

// DeviceNumber returns the number by which [Mount] names the block device at a path.
func DeviceNumber(path string) (uint64, error) {
	var s unix.Stat_t
	if err := unix.Stat(path, &s); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return uint64(s.Rdev), nil
}
