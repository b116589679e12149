package ioflusher

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Set marks all threads of the process with PR_SET_IO_FLUSHER, which tells the kernel that they serve a block device.
// When such a thread allocates memory, the kernel does not make it wait for writes to block devices, which might in
// turn wait for this process. Threads that start later inherit the mark.
func Set() error {
	// This thread tries alone first, to tell a refusal by the kernel from a failure to reach the other threads.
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
