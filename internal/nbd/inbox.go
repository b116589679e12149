package nbd

import (
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/sockio"
	"tidemark/internal/nbd/wire"
)

const (
	// inboxBytes is the size of an inbox: small enough to stay in a processor's cache while data is copied from it.
	inboxBytes = 64 << 10
	// takeMax is the largest payload that is passed on straight from the inbox. A larger one is read into a buffer of its
	// own.
	takeMax = 32 << 10
	// stride is how much of a payload must arrive within one StallTimeout, where that applies.
	stride = 1 << 20
)

// inbox reads requests ahead, so that one system call fetches many. Only the reader goroutine uses it, except for
// interrupt and the methods of [holder].
type inbox struct {
	conn       net.Conn
	from       io.Reader // reads conn
	buf        []byte
	r, w       int    // buf[r:w] has arrived and was not taken yet
	large      bool   // a large payload was read since the last fill
	beforeWait func() // called before every wait for the client

	mu          sync.Mutex // guards what follows, and orders changes of the deadline with it
	interrupted bool       // the deadline stays expired
	// These describe a hold: see beginHold. Only the reader changes stall.
	heldSince time.Time
	stall     time.Duration
	asked     bool // to yield
}

func newInbox(conn net.Conn) *inbox {
	return &inbox{conn: conn, from: sockio.From(conn), buf: make([]byte, inboxBytes), beforeWait: func() {}}
}

// buffered reports whether n bytes can be taken without waiting.
func (in *inbox) buffered(n int) bool { return in.w-in.r >= n }

// await waits until at least one byte is buffered.
func (in *inbox) await() error {
	if in.buffered(1) {
		return nil
	}
	return in.fill()
}

// peek returns the next n (up to takeMax) bytes, and leaves them in the inbox. They are valid until the next read.
func (in *inbox) peek(n int) ([]byte, error) {
	if in.r+n > len(in.buf) { // move the unread bytes to the front, to make room for the rest
		in.w = copy(in.buf, in.buf[in.r:in.w])
		in.r = 0
	}
	for !in.buffered(n) {
		if err := in.fill(); err != nil {
			return nil, err
		}
	}
	return in.buf[in.r : in.r+n : in.r+n], nil
}

// advance removes n buffered bytes.
func (in *inbox) advance(n int) { in.r += n }

// take is peek that removes the bytes.
func (in *inbox) take(n int) ([]byte, error) {
	b, err := in.peek(n)
	in.advance(len(b))
	return b, err
}

// read fills p with the data of a large WRITE: first with the bytes that the inbox has already read ahead, and then
// directly from the connection. To save a system call, it also fetches the next request's header if that has arrived.
// So it may overwrite up to [wire.RequestSize] bytes of p's spare capacity. It returns how much of p it has filled.
func (in *inbox) read(p []byte) (filled int, _ error) {
	in.large = true
	for filled < len(p) {
		part := p[filled:min(len(p), filled+stride)]
		n := copy(part, in.buf[in.r:in.w])
		in.r += n
		if missing := len(part) - n; missing > 0 {
			if in.stall > 0 {
				in.setDeadline(time.Now().Add(in.stall))
			}
			in.beforeWait()
			withNextHeader := part[n:min(cap(part), len(part)+wire.RequestSize)]
			got, err := io.ReadAtLeast(in.from, withNextHeader, missing)
			if err != nil {
				return filled + n + got, err
			}
			// Whatever has arrived beyond part goes into the inbox, which is empty by now.
			in.r = 0
			in.w = copy(in.buf, withNextHeader[missing:got])
		}
		filled += len(part)
	}
	return filled, nil
}

// discard skips n bytes.
func (in *inbox) discard(n uint64) error {
	for n > 0 {
		part := min(n, takeMax)
		if _, err := in.take(int(part)); err != nil {
			return err
		}
		n -= part
	}
	return nil
}

// fill reads from the connection into the inbox's buffer. It waits until at least one byte has arrived.
func (in *inbox) fill() error {
	if in.r == in.w {
		in.r = 0
		in.w = 0
	}
	space := in.buf[in.w:]
	// After a large WRITE, another one is likely. Read only its header, so that its data need not be copied out of the
	// inbox.
	if in.large {
		space = space[:min(len(space), wire.RequestSize)]
		in.large = false
	}
	in.beforeWait()
	n, err := in.from.Read(space)
	in.w += n
	if n > 0 {
		return nil
	}
	if err == nil {
		return io.ErrNoProgress
	}
	return err
}

// beginHold notes that a WRITE holds memory while it waits for its data. If stall is zero, yield makes read fail with
// [os.ErrDeadlineExceeded]. Otherwise the WRITE cannot yield, and read fails if a stride takes longer than stall.
func (in *inbox) beginHold(stall time.Duration) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.heldSince = time.Now()
	in.stall = stall
}

// endHold ends a hold, and reports whether the WRITE was asked to yield.
func (in *inbox) endHold() (asked bool) {
	in.mu.Lock()
	asked = in.asked
	hasDeadline := asked || in.stall > 0
	in.heldSince = time.Time{}
	in.stall = 0
	in.asked = false
	in.mu.Unlock()
	if hasDeadline {
		in.setDeadline(time.Time{})
	}
	return asked
}

// waitsSince implements [holder].
func (in *inbox) waitsSince(t time.Time) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return !in.heldSince.IsZero() && !in.heldSince.After(t)
}

// yield implements [holder].
func (in *inbox) yield() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.heldSince.IsZero() && in.stall == 0 {
		in.asked = true
		_ = in.conn.SetReadDeadline(time.Unix(1, 0)) // as in setDeadline
	}
}

func (in *inbox) setDeadline(t time.Time) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.interrupted {
		// This fails only on a closed connection, which the read then reports.
		_ = in.conn.SetReadDeadline(t)
	}
}

// watchHangup calls gone if the client disconnects before stop is called. It reads nothing, so it detects the
// disconnect even if unread requests precede it.
func (in *inbox) watchHangup(gone func()) (stop func()) {
	in.setDeadline(time.Time{})
	var watching sync.WaitGroup
	watching.Go(func() {
		if waitForHangup(in.conn) {
			gone()
		}
	})
	return func() {
		in.setDeadline(time.Unix(1, 0)) // a deadline in the past ends the watch
		watching.Wait()
		in.setDeadline(time.Time{})
	}
}

// waitForHangup waits, without consuming any data, until the client closes its end of conn, and then returns true. It
// returns false if the read deadline passes first, or if conn is not a socket.
func waitForHangup(conn net.Conn) bool {
	c, ok := socketOf(conn).(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	gone := false
	// raw.Read calls the function again after every event on the connection.
	err = raw.Read(func(fd uintptr) bool {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		n, err := unix.Poll(p, 0)
		gone = n > 0 && err == nil
		return gone
	})
	return gone && err == nil
}

// interrupt makes the current and all later reads from the connection fail. Any goroutine may call it.
func (in *inbox) interrupt() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.interrupted = true
	_ = in.conn.SetReadDeadline(time.Unix(1, 0))
}
