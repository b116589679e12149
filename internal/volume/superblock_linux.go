package volume

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Requests of ioctl(2) that package unix lacks.
const (
	ioctlThaw           = 0xc0045878 // FITHAW
	ioctlExt4Checkpoint = 0x4004662b // EXT4_IOC_CHECKPOINT, since Linux 5.14
)

// probeFileSystem returns EIO or EROFS if a file system has aborted. The table of mounts does not show that for xfs, and
// for ext4 only in some kernels. A write would show it, but hangs while the file system is frozen.
func probeFileSystem(m Mount) error {
	root, err := os.Open(m.Target)
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Stat(); err != nil || m.FileSystem != Ext4 {
		return err
	}
	if err := root.Sync(); err != nil || m.ReadOnly {
		return err
	}
	// ext4 notices that its journal has aborted only at the next change, so force a checkpoint of the journal. An error
	// other than EIO only means that this ioctl is not available.
	if err := unix.IoctlSetPointerInt(int(root.Fd()), ioctlExt4Checkpoint, 0); errors.Is(err, unix.EIO) {
		return fmt.Errorf("its journal has aborted: %w", err)
	}
	return nil
}

// Thaw thaws the file system that is mounted at target, if it is frozen.
func Thaw(target string) error {
	_, err := thawAt(unix.AT_FDCWD, target)
	return err
}

// thawAt thaws the file system at path, and reports whether it was frozen. folder is the descriptor of the folder to
// which path is relative, as in openat(2).
func thawAt(folder int, path string) (thawed bool, _ error) {
	root, err := unix.Openat(folder, path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, fmt.Errorf("open the file system to thaw it: %w", err)
	}
	defer unix.Close(root)
	switch err := unix.IoctlSetInt(root, ioctlThaw, 0); {
	case errors.Is(err, unix.EINVAL): // it is not frozen
		return false, nil
	case err != nil:
		return false, fmt.Errorf("thaw the file system: %w", err)
	}
	return true, nil
}

// thawUnmounted thaws a file system that was unmounted while it was frozen, and reports whether the device had such a
// file system. Unless it is thawed, that file system keeps its device in use forever.
//
// Thawing before every unmount would be wrong, because it would also end a freeze that was made for a snapshot. Such a
// freeze needs no help: the hook that makes it prevents the unmount while the freeze lasts.
func thawUnmounted(device string) (thawed bool, _ error) {
	if mounts, err := mountsOf(device); err != nil || len(mounts) > 0 {
		return false, err
	}
	for _, fileSystem := range []string{Ext4, XFS} {
		// Mount the device only if the kernel still has a file system active on it, so that the content of a raw block
		// volume is never mounted.
		if _, err := os.Stat(filepath.Join("/sys/fs", fileSystem, filepath.Base(device))); err != nil {
			continue
		}
		mount, err := mountNowhere(fileSystem, device, "rw")
		if errors.Is(err, unix.EBUSY) { // the new mount must have the same mode as the active file system
			mount, err = mountNowhere(fileSystem, device, "ro")
		}
		if err != nil {
			return false, fmt.Errorf("mount %s to thaw it: %w", device, err)
		}
		thawed, err = thawAt(mount, ".")
		return thawed, errors.Join(err, unix.Close(mount))
	}
	return false, nil
}

// mountNowhere mounts a device without attaching the mount to any path, and returns the mount's file descriptor. mode
// is "rw" or "ro". The mount ends when the descriptor is closed, and so at the latest when this process exits.
func mountNowhere(fileSystem, device, mode string) (int, error) {
	config, err := unix.Fsopen(fileSystem, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(config)
	if err := errors.Join(unix.FsconfigSetString(config, "source", device), unix.FsconfigSetFlag(config, mode)); err != nil {
		return 0, err
	}
	if err := unix.FsconfigCreate(config); err != nil {
		return 0, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
}
