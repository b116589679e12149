// Package sockpeer asks the kernel which process or user is at the other end of a unix socket, or of a TCP connection within this machine.
package sockpeer

import (
	"errors"
	"net"
	"syscall"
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
