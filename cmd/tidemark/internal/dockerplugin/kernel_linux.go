package dockerplugin

import (
	"errors"
	"net"
	"strings"
	"syscall"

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

// peerProcess returns the process at the other end of a unix socket, or zero if that is unknown.
func peerProcess(c net.Conn) (pid int) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // it fails only if Docker has hung up
		if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			pid = int(peer.Pid)
		}
	})
	return pid
}
