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
	// ext4 notices that its journal has aborted only at the next change. Other errors say that it cannot be asked.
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

// thawUnmounted thaws a file system that was unmounted while it was frozen, and so keeps its device in use for ever.
//
// It is not thawed before the unmount, because that would also end the freeze of a snapshot, whose hook prevents the
// unmount while it lasts.
func thawUnmounted(device string) (thawed bool, _ error) {
	if mounts, err := mountsOf(device); err != nil || len(mounts) > 0 {
		return false, err
	}
	for _, fileSystem := range []string{Ext4, XFS} {
		// Only a file system that the kernel still has is mounted, never the content of a raw volume.
		if _, err := os.Stat(filepath.Join("/sys/fs", fileSystem, filepath.Base(device))); err != nil {
			continue
		}
		mount, err := mountNowhere(fileSystem, device, "rw")
		if errors.Is(err, unix.EBUSY) { // the mode must be the one that it has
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

// mountNowhere returns the descriptor of a mount without a path, which ends with this process at the latest.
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
