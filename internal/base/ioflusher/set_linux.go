package ioflusher

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Set marks all threads of the process. Later threads inherit the mark. It fails in a program that uses cgo.
func Set() error {
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
