package vfs

import (
	"fmt"
	"math"
	"syscall"
)

// spanMin is the smallest file size limit of a process under which a [Large] is split. The size of its parts is
// permanent, so it must not be derived from a limit that is too low for the process to work at all.
const spanMin = 16 << 20

// fileSizeLimit returns how large this process may make a file.
func fileSizeLimit() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit) != nil {
		return math.MaxUint64
	}
	return limit.Cur
}

// sizeLimitError means that the process's file size limit is below the size that a file has or needs. Unlike
// [ErrTooLarge], the condition ends when an operator raises the limit, so it counts as a full disk.
type sizeLimitError struct {
	name  string
	limit uint64
}

// Error implements error.
func (e *sizeLimitError) Error() string {
	return fmt.Sprintf("%s cannot be written beyond the file size limit of the process, %d bytes: raise it with prlimit --fsize", e.name, e.limit)
}

// Is matches [syscall.ENOSPC].
func (*sizeLimitError) Is(target error) bool { return target == syscall.ENOSPC }

// checkSizeLimit returns a [*sizeLimitError] if a write was too large because of the process's limit, and splitting the
// file would not help.
func (f *Large) checkSizeLimit() error {
	p, limit := f.parts.Load(), f.sizeLimit()
	needs := p.span
	if needs == 0 {
		size, _ := p.files[0].Size() // the split meets that error too
		needs = max(size, spanMin)
	}
	if limit < uint64(needs) {
		return &sizeLimitError{f.name, limit}
	}
	return nil
}
