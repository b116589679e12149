package dockerplugin

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// kernelRefuses reports whether the kernel rejects a mount option for a type of file system. It only has the kernel
// parse the option, and mounts nothing. It returns false if the kernel cannot be asked.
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
