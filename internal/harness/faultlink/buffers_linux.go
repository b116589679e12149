package faultlink

import (
	"errors"
	"syscall"
)

const (
	// segmentBytes is the size of a segment on most links.
	segmentBytes = 1400
	// windowBytes is how much a socket of the link receives before the link has sent it on.
	windowBytes = 16 << 10
)

// shrinkBuffers gives a socket small segments and a small window, before it is connected. With loopback's segments of
// 64 KiB and its large windows, the sender's kernel would accept megabytes that the link has not carried.
func shrinkBuffers(_, _ string, socket syscall.RawConn) (err error) {
	if controlled := socket.Control(func(fd uintptr) {
		err = errors.Join(
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, segmentBytes),
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, windowBytes))
	}); controlled != nil {
		return controlled
	}
	return err
}
