package vfs

import (
	"errors"
	"fmt"
	"syscall"
)

// Scarce adds to a "too many open files" error the process's limit and how to raise it. It returns any other error
// unchanged.
func Scarce(err error) error {
	var limit syscall.Rlimit
	if !errors.Is(err, syscall.EMFILE) || syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return err
	}
	return fmt.Errorf("%w: this process may have %d (LimitNOFILE, ulimit -n)", err, limit.Cur)
}

// isTooManyFiles reports whether err means that too many files are open.
func isTooManyFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
