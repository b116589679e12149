//go:build linux && !race

package sockio

import (
	"syscall"
	"unsafe"
)

//nolint:gosec // the kernel uses p only during the call
func read(fd uintptr, p []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// write returns how many bytes the socket has accepted: none after an error.
//
//nolint:gosec // the kernel uses the pieces only during the call
func write(fd uintptr, pieces [][]byte) int {
	var vector [piecesMax]syscall.Iovec
	for i, p := range pieces {
		vector[i].Base = unsafe.SliceData(p)
		vector[i].SetLen(len(p))
	}
	n, _, errno := syscall.RawSyscall(syscall.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&vector)), uintptr(len(pieces)))
	if errno != 0 {
		return 0
	}
	return int(n)
}
