package nbd

import (
	"net"
	"syscall"
)

// peerProcess returns the process that has connected to a socket, or zero if that is unknown or in another namespace.
func peerProcess(socket *net.UnixConn) (pid int32) {
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only for a closed socket
			if peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
				pid = peer.Pid
			}
		})
	}
	return pid
}
