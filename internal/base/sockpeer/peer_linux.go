// Package sockpeer asks the kernel which process or user is at the other end of a unix socket, or of a TCP connection within this machine.
package sockpeer

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Of returns the process at the other end of a unix socket, and its user. pid is zero after an error, and if the process
// is in another namespace.
func Of(conn net.Conn) (pid int, uid uint32, err error) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0, 0, errors.ErrUnsupported
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, 0, err
	}
	var peer *syscall.Ucred
	controlErr := raw.Control(func(fd uintptr) {
		peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	})
	if err := errors.Join(controlErr, err); err != nil {
		return 0, 0, err
	}
	return int(peer.Pid), peer.Uid, nil
}

// Ended reports whether the process that connected to a unix socket is known to have ended, so that the pid from [Of] may
// be another's. A kernel before 6.5 cannot tell.
func Ended(conn net.Conn) (ended bool) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // it fails only if the connection is closed
		process, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PEERPIDFD)
		if err != nil {
			ended = errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) // kernels differ
			return
		}
		defer unix.Close(process)
		ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, 0)
		ended = ready > 0
	})
	return ended
}
