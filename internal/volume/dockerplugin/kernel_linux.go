package dockerplugin

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// kernelRefuses has the kernel parse a mount option, and mounts nothing. A kernel that cannot be asked refuses none.
func kernelRefuses(fileSystem, option string) bool {
	fd, err := unix.Fsopen(fileSystem, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	if name, value, hasValue := strings.Cut(option, "="); hasValue {
		return errors.Is(unix.FsconfigSetString(fd, name, value), unix.EINVAL)
	}
	return errors.Is(unix.FsconfigSetFlag(fd, option), unix.EINVAL)
}
