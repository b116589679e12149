package ioflusher

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Set marks all threads of the process. Later threads inherit the mark.
func Set() error {
	// One thread tries first, so that only the kernel's own refusal is blamed on the kernel.
	switch err := unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0); {
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("it needs CAP_SYS_RESOURCE in the host's user namespace: %w", err)
	case errors.Is(err, unix.EINVAL):
		return fmt.Errorf("it needs Linux 5.6: %w", err)
	case err != nil:
		return err
	}
	return enableInAllThreads(unix.PR_SET_IO_FLUSHER)
}
