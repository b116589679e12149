package vfs

import (
	"fmt"
	"math"
	"syscall"
)

// spanMin is the smallest file size limit of a process under which a [Large] is divided. Its parts keep their size
// for ever, so it must not follow a limit that nothing else works under.
const spanMin = 16 << 20

// fileSizeLimit returns how large this process may make a file.
func fileSizeLimit() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit) != nil {
		return math.MaxUint64
	}
	return limit.Cur
}

// sizeLimitError says that the process's file size limit is below what a file has or needs. Unlike [ErrTooLarge]
// that ends when somebody raises the limit, so it counts as a full disk.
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

// limited returns a [*sizeLimitError] if the process's limit is why a write was too large, and dividing the file
// does not help.
func (f *Large) limited() error {
	p, limit := f.parts.Load(), f.sizeLimit()
	needs := p.span
	if needs == 0 {
		size, _ := p.files[0].Size() // dividing meets that error too
		needs = max(size, spanMin)
	}
	if limit < uint64(needs) {
		return &sizeLimitError{f.name, limit}
	}
	return nil
}
