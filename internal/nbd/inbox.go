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
	// stride is how much of a payload must arrive, or be accepted by the client, within one StallTimeout.
	stride = 1 << 20
)

// inbox reads requests ahead, so that one system call fetches many. Only the reader goroutine uses it, except for
// interrupt.
type inbox struct {
	conn       net.Conn
	from       io.Reader // reads conn
	stall      time.Duration
	buf        []byte
	r, w       int    // buf[r:w] has arrived and was not taken yet
	armed      bool   // a deadline is set
	large      bool   // a large payload was read since the last fill
	beforeWait func() // called before every wait for the client

	mu          sync.Mutex // guards interrupted, and orders changes of the deadline with it
	interrupted bool       // the deadline stays expired
}

func newInbox(conn net.Conn, stall time.Duration) *inbox {
	return &inbox{conn: conn, from: sockio.From(conn), stall: stall, buf: make([]byte, inboxBytes), beforeWait: func() {}}
}

// buffered reports whether n bytes can be taken without waiting.
func (in *inbox) buffered(n int) bool { return in.w-in.r >= n }

// await waits, without a deadline, until at least one byte is buffered.
func (in *inbox) await() error {
	if in.buffered(1) {
		return nil
	}
	if in.armed {
		in.setDeadline(time.Time{})
		in.armed = false
	}
	return in.fill()
}

// take returns the next n (up to takeMax) bytes. They are valid until the next call.
func (in *inbox) take(n int) ([]byte, error) {
	if !in.buffered(n) {
		in.arm()
		if in.r+n > len(in.buf) { // move the unread bytes to the front, to make room for the rest
			in.w = copy(in.buf, in.buf[in.r:in.w])
			in.r = 0
		}
	}
	for !in.buffered(n) {
		if err := in.fill(); err != nil {
			return nil, err
		}
	}
	b := in.buf[in.r : in.r+n : in.r+n]
	in.r += n
	return b, nil
}

// read fills p with the data of a large WRITE: first with the bytes that the inbox has already read ahead, and then
// directly from the connection. To save a system call, it also fetches the next request's header if that has arrived.
// So it may overwrite up to [wire.RequestSize] bytes of p's spare capacity.
func (in *inbox) read(p []byte) error {
	in.large = true
	for len(p) > 0 {
		part := p[:min(len(p), stride)]
		n := copy(part, in.buf[in.r:in.w])
		in.r += n
		if missing := len(part) - n; missing > 0 {
			in.arm()
			in.beforeWait()
			withNextHeader := part[n:min(cap(part), len(part)+wire.RequestSize)]
			got, err := io.ReadAtLeast(in.from, withNextHeader, missing)
			if err != nil {
				return err
			}
			// Whatever has arrived beyond part goes into the inbox, which is empty by now.
			in.r = 0
			in.w = copy(in.buf, withNextHeader[missing:got])
		}
		p = p[len(part):]
	}
	return nil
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

// arm sets the deadline for the next data to one StallTimeout from now.
func (in *inbox) arm() {
	in.armed = true
	in.setDeadline(time.Now().Add(in.stall))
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
		in.armed = false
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
