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

// ReadCached tries to serve several reads from the page cache with only two system calls, and sets Done on each read
// that it has completed. It never waits for the disk. Instead it asks the system to prefetch all ranges that were not
// cached. The caller must itself make the reads that are not Done, and gets any error then. The buffers of those reads
// may have been overwritten.
//
// ReadCached skips the files that were not opened through [Bounded] over [OS], and those that have no descriptor at the
// moment.
func ReadCached(reads []Read) { readQueued(&readQueues, reads) }

// readQueued submits several reads at once through a Linux AIO queue from pool, with a flag that forbids waiting for
// the disk. It sets Done on each read that the page cache has served completely, and leaves the other reads to the
// caller. It tries only the first queueWrites reads. It does nothing if the reads are too few to save system calls, or
// if no queue is available.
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
		// Storing r.Data in the queue forces it onto the heap. The kernel gets its bare address, which would become
		// invalid if it were on a stack that Go then moved.
		q.pieces = append(q.pieces, r.Data)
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

// read submits the first count of the queue's prepared requests, and waits for their results. The data field of a
// request is the index of its element in reads. read sets Done on the reads that have got all their bytes, and asks the
// system to prefetch the ranges of the other submitted reads.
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

// pin returns the file's descriptor, and keeps it open by locking f.mu for reading. The caller must unlock f.mu if ok
// is true. ok is false if the lock is not available at once, or if the file has no plain descriptor at the moment.
// Because pin never waits, a caller can pin many files in any order without a deadlock.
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
