package vfs

import (
	"errors"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Entering the kernel can cost as much as putting a block into the page cache, and io_submit(2) is the
// one call that takes writes to many places. For a file without O_DIRECT it is not asynchronous: it makes
// one write after the other as pwritev would, and returns when they are in the page cache. Where the
// system has no such call, or no queue to spare, each write is a call of its own.
const (
	// queueWrites is how many writes are submitted at once, and queuesMax by how many goroutines at a
	// time. All processes together may have fs.aio-max-nr, 65,536 by default.
	queueWrites = 64
	queuesMax   = 16
	// submitMin is how many writes make it worth while: submitting takes two calls.
	submitMin = 3

	commandPwritev = 8 // IOCB_CMD_PWRITEV
)

// request is struct iocb of linux/aio_abi.h.
type request struct {
	data    uint64 // comes back in its outcome
	_       uint64
	command uint16
	_       int16
	fd      uint32
	vector  uint64 // address
	pieces  uint64
	off     int64
	_       [2]uint64
}

// outcome is struct io_event of linux/aio_abi.h.
type outcome struct {
	data   uint64
	_      uint64
	result int64 // bytes written, or the number of an error, negated
	_      int64
}

// queue is a context of io_setup(2), with the memory that the kernel is shown.
type queue struct {
	id       uintptr
	calls    []Write // that are to be submitted; their pieces lie in pieces
	pieces   [][]byte
	vectors  []unix.Iovec
	requests [queueWrites]request
	pointers [queueWrites]*request
	outcomes [queueWrites]outcome
}

// queuePool lends queues. None is given back to the system, which takes tens of milliseconds.
type queuePool struct {
	mu   sync.Mutex
	idle []*queue // guarded by mu
	left int      // how many more may be made; guarded by mu
}

var queues = queuePool{left: queuesMax} //nolint:gochecknoglobals // they are the process's, like its descriptors

// take returns nil if there is no queue to be had.
func (p *queuePool) take() *queue {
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
	q := new(queue)
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, queueWrites, uintptr(unsafe.Pointer(&q.id)), 0); errno != 0 {
		return nil
	}
	return q
}

func (p *queuePool) put(q *queue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, q)
}

func (f osFile) writeScattered(writes []Write) error { return f.writeBy(&queues, writes) }

func (f osFile) writeBy(pool *queuePool, writes []Write) error {
	q := pool.take()
	if q == nil {
		return writeEach(f, writes)
	}
	for _, w := range writes {
		err := eachCall(w.Pieces, w.Off, func(call [][]byte, off int64) error {
			q.pieces = append(q.pieces, call...)
			if q.calls = append(q.calls, Write{off, q.pieces[len(q.pieces)-len(call):]}); len(q.calls) < queueWrites {
				return nil
			}
			return q.flush(f)
		})
		if err != nil {
			return q.end(pool, err)
		}
	}
	return q.end(pool, q.flush(f))
}

// errOutcomes says that a queue has not told what became of its writes.
var errOutcomes = errors.New("io_getevents")

// end gives the queue back, unless the next user might get outcomes that are not theirs.
func (q *queue) end(pool *queuePool, err error) error {
	if !errors.Is(err, errOutcomes) {
		pool.put(q)
	}
	return err
}

// flush makes the calls that were gathered. What the system does not take, or writes in part, is
// written the usual way, which says why.
func (q *queue) flush(f osFile) error {
	defer q.forget()
	taken := 0
	if len(q.calls) >= submitMin {
		if err := control(f.File, func(fd int) error { taken = q.submit(fd); return q.await(taken) }); err != nil {
			return fmt.Errorf("write to %s: %w", f.Name(), err)
		}
	}
	for _, o := range q.outcomes[:taken] {
		call := q.calls[o.data]
		if errno := unix.Errno(-o.result); o.result < 0 && errno != unix.EINTR {
			return fmt.Errorf("write at %d of %s: %w", call.Off, f.Name(), tooLarge(errno))
		}
		if err := f.writeRest(call.Pieces, call.Off, int(max(0, o.result))); err != nil {
			return err
		}
	}
	return writeEach(f, q.calls[taken:])
}

// submit returns how many of the calls, from the first on, the system has taken.
func (q *queue) submit(fd int) int {
	for _, p := range q.pieces {
		vector := unix.Iovec{Base: &p[0]}
		vector.SetLen(len(p))
		q.vectors = append(q.vectors, vector)
	}
	first := 0
	for i, call := range q.calls {
		q.requests[i] = request{
			data: uint64(i), command: commandPwritev, fd: uint32(fd), off: call.Off,
			vector: uint64(uintptr(unsafe.Pointer(&q.vectors[first]))), pieces: uint64(len(call.Pieces)),
		}
		q.pointers[i] = &q.requests[i]
		first += len(call.Pieces)
	}
	taken, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.id, uintptr(len(q.calls)), uintptr(unsafe.Pointer(&q.pointers)))
	if errno != 0 {
		return 0
	}
	return int(taken)
}

// await fetches the outcomes of what was submitted.
func (q *queue) await(count int) error {
	for have := 0; have < count; {
		want := uintptr(count - have)
		got, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, q.id, want, want, uintptr(unsafe.Pointer(&q.outcomes[have])), 0, 0)
		switch errno {
		case 0:
			have += int(got)
		case unix.EINTR:
		default:
			return fmt.Errorf("%w: %w", errOutcomes, errno)
		}
	}
	return nil
}

// forget lets the memory of the data go.
func (q *queue) forget() {
	clear(q.calls)
	clear(q.pieces)
	clear(q.vectors)
	q.calls, q.pieces, q.vectors = q.calls[:0], q.pieces[:0], q.vectors[:0]
}
