package vfs

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read is a range of a file, and the buffer for it.
type Read struct {
	File *Large
	Off  int64
	Data []byte
	Done bool // Data has the whole range
}

const commandPread = 0 // IOCB_CMD_PREAD

// readQueues are apart from those for writes, so that many readers never leave a writer without one.
var readQueues = queuePool{left: queuesMax} //nolint:gochecknoglobals // they are the process's, like its descriptors

// ReadCached makes those of several reads that the page cache can serve, with two system calls, and sets their Done.
// It never waits for the disk: it has the system fetch the other ranges all at once, and leaves those reads to the caller,
// whose own read also reports any error. The buffers of the reads that are not done may have changed.
//
// It skips files that are not of [Bounded] over [OS], or that have no descriptor at the moment.
func ReadCached(reads []Read) { readQueued(&readQueues, reads) }

// readQueued is ReadCached through a queue of the pool. It does nothing if none is available.
func readQueued(pool *queuePool, reads []Read) {
	if len(reads) < submitMin {
		return
	}
	q := pool.take()
	if q == nil {
		return
	}

	var pinned [queueWrites]*boundedFile
	count := 0
	for i, r := range reads[:min(len(reads), queueWrites)] {
		part := r.File.parts.Load().first(r.Off, int64(len(r.Data)))
		f, ok := part.file.(*boundedFile)
		if !ok {
			continue
		}
		fd, ok := f.pin()
		if !ok {
			continue
		}
		q.pieces = append(q.pieces, r.Data) // the kernel needs memory that is not on a stack, which may move
		q.requests[count] = iocb{
			data:    uint64(i),
			flags:   unix.RWF_NOWAIT,
			command: commandPread,
			fd:      uint32(fd),
			off:     part.off,
			address: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(r.Data)))),
			length:  uint64(part.length),
		}
		pinned[count] = f
		count++
	}

	err := q.read(reads, count)
	for _, f := range pinned[:count] {
		f.mu.RUnlock()
	}
	q.reset()
	_ = q.release(pool, err) // after an error no read is marked as done
}

// read submits the first count requests, which belong to reads. It marks the complete reads as done, and has the system
// fetch the ranges of the others.
func (q *aioQueue) read(reads []Read, count int) error {
	taken := q.submitRequests(count)
	if err := q.await(taken); err != nil {
		return err
	}
	for _, event := range q.results[:taken] {
		r := &reads[event.data]
		r.Done = event.result == int64(len(r.Data))
	}
	for _, r := range q.requests[:taken] {
		if !reads[r.data].Done {
			_ = unix.Fadvise(int(r.fd), r.off, int64(r.length), unix.FADV_WILLNEED) // only a hint
		}
	}
	return nil
}

// pin returns the file's descriptor with f.mu locked for reading, unless ok is false. It never waits, so a caller may
// pin many files in any order.
func (f *boundedFile) pin() (fd uintptr, ok bool) {
	if !f.mu.TryRLock() {
		return 0, false
	}
	plain, ok := f.handle.(osFile)
	if !ok {
		f.mu.RUnlock()
		return 0, false
	}
	f.markUsed()
	return plain.Fd(), true
}
