package driver

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// bindMount bind-mounts source at target. A read-only mount is made read-only before it appears at target. Remounting
// it afterwards would leave it writable if the driver were killed in between, and a remount would not propagate from
// the driver's container to the node.
func bindMount(source, target string, readOnly bool) error {
	if !readOnly {
		return unix.Mount(source, target, "", unix.MS_BIND, "")
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(tree) }() // the mount stays once it is moved
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return fmt.Errorf("make it read-only, which needs Linux 5.12: %w", err)
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
}
