//go:build !cgo

package ioflusher

import "syscall"

// enableInAllThreads calls prctl(option, 1) in every thread.
func enableInAllThreads(option int) error {
	if _, _, errno := syscall.AllThreadsSyscall6(syscall.SYS_PRCTL, uintptr(option), 1, 0, 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
