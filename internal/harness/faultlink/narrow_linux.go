package faultlink

import (
	"errors"
	"syscall"
)

const (
	// segmentBytes is what a segment holds on most lines.
	segmentBytes = 1400
	// windowBytes is what the near end of the line takes before it is put on it.
	windowBytes = 16 << 10
)

// narrow keeps loopback's segments of 64 KiB and its large windows from a socket, before it is
// connected: the sender's kernel would take megabytes of what the line has not carried.
func narrow(_, _ string, socket syscall.RawConn) (err error) {
	if controlled := socket.Control(func(fd uintptr) {
		err = errors.Join(
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, segmentBytes),
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, windowBytes))
	}); controlled != nil {
		return controlled
	}
	return err
}
