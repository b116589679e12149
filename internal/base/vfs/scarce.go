package vfs

import (
	"errors"
	"fmt"
	"syscall"
)

// Scarce names, in an error that says that this process has too many files open, how many it may
// have and what raises that. Any other error is returned as it is.
func Scarce(err error) error {
	var limit syscall.Rlimit
	if !errors.Is(err, syscall.EMFILE) || syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return err
	}
	return fmt.Errorf("%w: this process may have %d (LimitNOFILE, ulimit -n)", err, limit.Cur)
}

// isScarce reports whether an error says that too many files are open.
func isScarce(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
