package vfs

import (
	"errors"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Write is pieces of data to be written contiguously from an offset.
type Write struct {
	Off    int64
	Pieces [][]byte
}

// scatterer is a file that can batch many writes. The method is not part of [File], so that a wrapper that observes or
// fails writes sees each of them.
type scatterer interface {
	writeScattered(writes []Write) error
}

// writeScattered performs several writes to a file, as one batch if the file supports that, and otherwise one by one.
// The writes must not overlap. After an error, any of them may have been performed.
func writeScattered(f File, writes []Write) error {
	if s, ok := f.(scatterer); ok {
		return s.writeScattered(writes)
	}
	return writeEach(f, writes)
}

// vectorWriter is the write methods that [File] and [Large] share.
type vectorWriter interface {
	WriteAt(p []byte, off int64) (int, error)
	WriteVector(pieces [][]byte, off int64) error
}

func writeEach(f vectorWriter, writes []Write) (err error) {
	for _, w := range writes {
		if len(w.Pieces) == 1 {
			_, err = f.WriteAt(w.Pieces[0], w.Off)
		} else {
			err = f.WriteVector(w.Pieces, w.Off)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *boundedFile) writeScattered(writes []Write) error {
	return f.change(func(handle File) error { return writeScattered(handle, writes) })
}

// WriteScattered performs several writes, which must not overlap. If the content is in a single underlying file (span
// is zero), it batches them into fewer system calls. After an error or a crash, any of the writes may have been
// performed.
func (f *Large) WriteScattered(writes []Write) error {
	if p := f.parts.Load(); p.span == 0 && len(p.files) == 1 {
		if err := writeScattered(p.files[0], writes); !errors.Is(err, ErrTooLarge) {
			return err
		}
	}
	return writeEach(f, writes) // f has no file or several, or is about to be split
}

// Entering the kernel can cost as much as putting a block into the page cache, and io_submit(2) is the only call that
// takes writes to many offsets. For a file without O_DIRECT it is synchronous: it makes the writes in order as pwritev
// would, and returns when they are in the page cache. If the system lacks the call, or has no queue left, each write is
// a call of its own.
const (
	// queueWrites is how many writes are submitted at once, and queuesMax by how many goroutines at a time. All processes
	// together are limited by fs.aio-max-nr, 65,536 by default.
	queueWrites = 64
	queuesMax   = 16
	// submitMin is the fewest writes that are worth submitting, which takes two calls.
	submitMin = 3

	commandPwritev = 8 // IOCB_CMD_PWRITEV
)

// iocb is struct iocb of linux/aio_abi.h.
type iocb struct {
	data    uint64 // returned in its ioEvent
	_       uint32
	flags   uint32 // RWF_*
	command uint16
	_       int16
	fd      uint32
	address uint64 // of the data, or of their vector
	length  uint64 // in bytes, or in pieces
	off     int64
	_       [2]uint64
}

// ioEvent is struct io_event of linux/aio_abi.h.
type ioEvent struct {
	data   uint64
	_      uint64
	result int64 // bytes transferred, or the number of an error, negated
	_      int64
}

// aioQueue is a context of io_setup(2), with the memory that is passed to the kernel.
type aioQueue struct {
	id       uintptr
	calls    []Write // not submitted yet; their Pieces are slices of pieces
	pieces   [][]byte
	vectors  []unix.Iovec
	requests [queueWrites]iocb
	pointers [queueWrites]*iocb
	results  [queueWrites]ioEvent
}

// queuePool reuses queues. It never destroys one, because that takes tens of milliseconds.
type queuePool struct {
	mu   sync.Mutex
	idle []*aioQueue // guarded by mu
	left int         // how many more may be made; guarded by mu
}

var queues = queuePool{left: queuesMax} //nolint:gochecknoglobals // they are the process's, like its descriptors

// take returns an idle Linux AIO queue, or creates a new queue if the pool may still do so. It returns nil if the pool
// has used up its attempts to create one (p.left), or if the system refuses.
func (p *queuePool) take() *aioQueue {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.idle) - 1; last >= 0 {
		q := p.idle[last]
		p.idle = p.idle[:last]
		return q
	}
	if p.left == 0 {
		return nil
	}
	p.left--
	q := new(aioQueue)
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, queueWrites, uintptr(unsafe.Pointer(&q.id)), 0); errno != 0 {
		return nil
	}
	return q
}

func (p *queuePool) put(q *aioQueue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, q)
}

func (f osFile) writeScattered(writes []Write) error { return f.writeQueued(&queues, writes) }

// writeQueued performs several writes to the file with few system calls, by submitting up to queueWrites of them at a
// time to a Linux AIO queue from pool. If no queue is available, it performs the writes one by one.
func (f osFile) writeQueued(pool *queuePool, writes []Write) error {
	q := pool.take()
	if q == nil {
		return writeEach(f, writes)
	}
	for _, w := range writes {
		err := eachCall(w.Pieces, w.Off, func(call [][]byte, off int64) error {
			q.pieces = append(q.pieces, call...)
			pieces := q.pieces[len(q.pieces)-len(call):] // eachCall reuses call, so refer to the queue's copy
			q.calls = append(q.calls, Write{Off: off, Pieces: pieces})
			if len(q.calls) < queueWrites {
				return nil
			}
			return q.flush(f)
		})
		if err != nil {
			return q.release(pool, err)
		}
	}
	return q.release(pool, q.flush(f))
}

// errGetEvents means that the results of a queue's requests could not be fetched.
var errGetEvents = errors.New("io_getevents")

// release returns the queue to the pool after a use that ended with err, and returns err. If the results of the queue's
// requests could not be fetched, the queue is abandoned instead, because its next user might receive those old results.
func (q *aioQueue) release(pool *queuePool, err error) error {
	if !errors.Is(err, errGetEvents) {
		pool.put(q)
	}
	return err
}

// flush performs the writes that were collected in q.calls, waits for them, and empties the queue. It submits them to
// Linux AIO together, unless they are too few to save system calls. A write that was not submitted, or that the system
// has completed only in part, is finished with ordinary system calls, which report any error.
func (q *aioQueue) flush(f osFile) error {
	defer q.reset()
	taken := 0
	if len(q.calls) >= submitMin {
		err := control(f.File, func(fd int) error {
			taken = q.submit(fd)
			return q.await(taken)
		})
		if err != nil {
			return fmt.Errorf("write to %s: %w", f.Name(), err)
		}
	}

	for _, event := range q.results[:taken] {
		call := q.calls[event.data]
		if errno := unix.Errno(-event.result); event.result < 0 && errno != unix.EINTR {
			return fmt.Errorf("write at %d of %s: %w", call.Off, f.Name(), tooLarge(errno))
		}
		written := int(max(0, event.result))
		if err := f.writeRest(call.Pieces, call.Off, written); err != nil {
			return err
		}
	}
	return writeEach(f, q.calls[taken:])
}

// submit submits the writes that were collected in q.calls to Linux AIO, for the file descriptor fd. It returns how
// many writes the system has accepted, which are always the first ones. q.pieces holds the data of all these writes, in
// order.
func (q *aioQueue) submit(fd int) int {
	for _, p := range q.pieces {
		vector := unix.Iovec{Base: &p[0]}
		vector.SetLen(len(p))
		q.vectors = append(q.vectors, vector)
	}
	first := 0 // the call's first vector
	for i, call := range q.calls {
		q.requests[i] = iocb{
			data:    uint64(i),
			command: commandPwritev,
			fd:      uint32(fd),
			off:     call.Off,
			address: uint64(uintptr(unsafe.Pointer(&q.vectors[first]))),
			length:  uint64(len(call.Pieces)),
		}
		first += len(call.Pieces)
	}
	return q.submitRequests(len(q.calls))
}

// submitRequests passes the first count of the queue's prepared requests to io_submit. It returns how many requests the
// system has accepted, which are always the first ones. After an error it returns zero.
func (q *aioQueue) submitRequests(count int) int {
	for i := range count {
		q.pointers[i] = &q.requests[i]
	}
	taken, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.id, uintptr(count), uintptr(unsafe.Pointer(&q.pointers)))
	if errno != 0 {
		return 0
	}
	return int(taken)
}

// await waits until count submitted requests have completed, and stores their results in q.results. It fails only if
// the results cannot be fetched, and not if a request has failed.
func (q *aioQueue) await(count int) error {
	for have := 0; have < count; {
		want := uintptr(count - have)
		got, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, q.id, want, want, uintptr(unsafe.Pointer(&q.results[have])), 0, 0)
		switch errno {
		case 0:
			have += int(got)
		case unix.EINTR:
		default:
			return fmt.Errorf("%w: %w", errGetEvents, errno)
		}
	}
	return nil
}

// reset drops the references to the callers' data.
func (q *aioQueue) reset() {
	clear(q.calls)
	clear(q.pieces)
	clear(q.vectors)
	q.calls = q.calls[:0]
	q.pieces = q.pieces[:0]
	q.vectors = q.vectors[:0]
}
