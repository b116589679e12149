package vfs

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// writeBytes is the most that one system call writes; calls are split at its multiples. A page of the page cache is as
// large as the call that created it, up to megabytes. Until the page is dropped, each later write into it, however
// short, walks a list of all its blocks: a write of 4 KiB takes 2 us if the data was first written 4 KiB at a time, 3
// us after 32 KiB, 7 us after 128 KiB and 70 us after 4 MiB. Long writes gain nothing from longer calls.
const writeBytes = 32 << 10

// WriteAt implements [File]. It splits a long write into system calls that end at the multiples of writeBytes. A longer
// call would create larger pages in the page cache, which make later small writes slow.
func (f osFile) WriteAt(p []byte, off int64) (n int, err error) {
	for err == nil && n < len(p) {
		var some int
		end := min(len(p), n+callBytes(off+int64(n)))
		some, err = f.File.WriteAt(p[n:end], off+int64(n))
		n += some
	}
	return n, tooLarge(err)
}

// callBytes returns how much may be written at an offset by one call.
func callBytes(off int64) int { return writeBytes - int(off%writeBytes) }

// WriteVector implements [File].
func (f osFile) WriteVector(pieces [][]byte, off int64) error {
	return eachCall(pieces, off, f.writeCall)
}

// eachCall divides a write of pieces, which are contiguous from the file offset off, into system calls. For each system
// call, it calls write with that call's pieces and offset. A call ends at every file offset that is a multiple of
// writeBytes, and after vectorMax pieces. No call is empty or has an empty piece. write must not keep the slice of
// pieces, which is reused.
func eachCall(pieces [][]byte, off int64, write func(call [][]byte, off int64) error) error {
	if len(pieces) == 1 && len(pieces[0]) > 0 && len(pieces[0]) <= callBytes(off) {
		return write(pieces, off)
	}

	var call [][]byte // collected so far, to be written at off
	var length int    // of call, in bytes
	for _, p := range pieces {
		for len(p) > 0 {
			n := min(len(p), callBytes(off+int64(length)))
			call = append(call, p[:n])
			length += n
			p = p[n:]
			atBoundary := callBytes(off+int64(length)) >= writeBytes
			if len(call) < vectorMax && !atBoundary {
				continue
			}

			if err := write(call, off); err != nil {
				return err
			}
			off += int64(length)
			call = call[:0]
			length = 0
		}
	}
	if len(call) == 0 {
		return nil
	}
	return write(call, off)
}

// vectorMax is the most pieces that the system takes in one write (IOV_MAX).
const vectorMax = 1024

// writeCall writes at most vectorMax pieces with one call, and any remainder with further calls.
func (f osFile) writeCall(pieces [][]byte, off int64) error {
	n := 0
	err := control(f.File, func(fd int) (err error) {
		n, err = unix.Pwritev(fd, pieces, off)
		return err
	})
	if err != nil {
		return fmt.Errorf("write %d pieces at %d of %s: %w", len(pieces), off, f.Name(), tooLarge(err))
	}
	return f.writeRest(pieces, off, n)
}

// writeRest completes a write of pieces at the offset off, of which the system has written only the first n bytes. It
// writes the rest with ordinary calls. A short write does not report its cause, so these calls also reveal any error.
func (f osFile) writeRest(pieces [][]byte, off int64, n int) error {
	for _, p := range pieces {
		if n < len(p) {
			if _, err := f.WriteAt(p[n:], off+int64(n)); err != nil {
				return err
			}
		}
		n = max(0, n-len(p))
		off += int64(len(p))
	}
	return nil
}

// StartWriteback implements [File]. The system reports errors not here, but to the call that waits.
func (f osFile) StartWriteback(off, length int64) {
	_ = f.syncRange(off, length, unix.SYNC_FILE_RANGE_WRITE)
}

// StartWriteback is [File.StartWriteback] for all of a file that was not opened through an [FS].
func StartWriteback(f *os.File) { osFile{File: f}.StartWriteback(0, 0) }

// AwaitWriteback waits for the running writeback of a range. If the system does not support sync_file_range for the
// file, AwaitWriteback returns nil, and the next Sync does all the writing.
func (f osFile) AwaitWriteback(off, length int64) error {
	err := f.syncRange(off, length, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
	if err == nil || errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.ESPIPE) {
		return nil
	}
	return fmt.Errorf("write back %d bytes at %d of %s: %w", length, off, f.Name(), err)
}

func (f osFile) syncRange(off, length int64, flags int) error {
	return control(f.File, func(fd int) error { return unix.SyncFileRange(fd, off, length, flags) })
}
