// Package sockio reads and writes the sockets that carry a guest's requests, with fewer wake-ups than package net.
//
// Go announces each system call to its scheduler, in case it blocks. In a process that was idle, this wakes the
// runtime's monitor thread, which then polls every 20 µs. A process that only passes requests on is idle between any
// two, and spends a quarter of its time in that thread. But Go's sockets never block, so after [BypassScheduler] this
// package does not announce its calls. Waiting, deadlines and closing remain with package net.
//
// [Writer.Send] also saves waking a writer goroutine, which matters to a peer that waits for each message.
package sockio

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
)

const (
	// sendMax is the longest message for [Writer.Send]: 16 KiB of data with a header. That delays the sender by at most a
	// few microseconds.
	sendMax = 17 << 10
	// piecesMax bounds the pieces of one unannounced write.
	piecesMax = 64
	// streakMax bounds the unannounced reads since the socket was last empty. A process that is never idle needs the monitor
	// thread, to preempt goroutines and to poll its other sockets.
	streakMax = 16
)

var bypass atomic.Bool //nolint:gochecknoglobals // the scheduler is the process's

// BypassScheduler is called by a process that only passes requests on, before it opens connections. A node would gain
// nothing, because its disk I/O keeps the monitor thread awake.
func BypassScheduler() { bypass.Store(true) }

// plain returns access to the file descriptor of conn, if conn is a Unix or TCP socket. It returns nil for any other
// connection, such as one with TLS.
func plain(conn any) (raw syscall.RawConn) {
	switch c := conn.(type) {
	case *net.UnixConn:
		raw, _ = c.SyscallConn()
	case *net.TCPConn:
		raw, _ = c.SyscallConn()
	}
	return raw
}

type reader struct {
	conn   io.Reader
	raw    syscall.RawConn
	call   func(fd uintptr) bool // try, bound once
	streak int

	// The argument and the results of try.
	into []byte
	n    int
	err  error
}

// From returns a reader of conn, which one goroutine at a time may use. If conn is a Unix or TCP socket and the process
// has called [BypassScheduler], the reader makes raw system calls, which do not wake the Go runtime's monitor thread.
// Otherwise From returns conn itself.
func From(conn io.Reader) io.Reader {
	r := &reader{conn: conn, raw: plain(conn)}
	if r.raw == nil || !bypass.Load() {
		return conn
	}
	r.call = r.try
	return r
}

// Read reads from the socket with a raw system call, which Go's scheduler does not notice, so that the runtime's
// monitor thread stays asleep. But a process that is never idle needs that thread, to preempt goroutines and to poll
// other sockets. So after streakMax consecutive reads that found data waiting, Read makes one ordinary read.
func (r *reader) Read(p []byte) (int, error) {
	r.streak++
	if r.streak > streakMax || len(p) == 0 {
		r.streak = 0
		return r.conn.Read(p)
	}

	r.into = p
	err := r.raw.Read(r.call)
	r.into = nil
	switch {
	case err != nil:
		return 0, err
	case errors.Is(r.err, syscall.EINTR):
		return r.conn.Read(p)
	case r.err != nil:
		return 0, os.NewSyscallError("read", r.err)
	case r.n == 0:
		return 0, io.EOF
	}
	return r.n, nil
}

// try is the callback for [syscall.RawConn.Read]. It reads once into r.into, and stores the result in r.n and r.err. If
// the socket is empty, try ends the streak of reads that found data, and returns false, so that package net waits for
// data and calls it again.
func (r *reader) try(fd uintptr) bool {
	r.n, r.err = read(fd, r.into)
	if errors.Is(r.err, syscall.EAGAIN) {
		r.streak = 0
		return false
	}
	return true
}

// Writer writes to one connection. One goroutine at a time may use it.
type Writer struct {
	conn io.Writer
	raw  syscall.RawConn  // nil: there is no plain socket
	call func(fd uintptr) // try, bound once
	left net.Buffers      // what is not written yet
	one  [1][]byte        // backs left for a single message
}

// To returns a writer to any connection.
func To(conn io.Writer) *Writer {
	w := &Writer{conn: conn, raw: plain(conn)}
	w.call = w.try
	return w
}

// Send writes as much of a short message as the socket accepts without blocking, and returns the unwritten rest. It
// writes nothing if the message is longer than sendMax, or if the connection is no plain Unix or TCP socket. Send
// reports no error: after a failure it returns the whole message, and the caller gets the error when it writes that
// rest.
func (w *Writer) Send(message []byte) (rest []byte) {
	if w.raw == nil || len(message) > sendMax {
		return message
	}
	w.left = append(w.one[:0], message)
	_ = w.raw.Control(w.call)
	rest = w.one[0] // try has shortened it through w.left
	w.one[0] = nil
	return rest
}

// WriteAll writes all pieces to the connection, and blocks until the connection has accepted them. If the socket
// accepts everything at once, WriteAll may succeed even after the connection's deadline. It modifies the slice of
// pieces, but not their bytes.
func (w *Writer) WriteAll(pieces ...[]byte) error {
	_, err := w.WriteCounted(pieces...)
	return err
}

// WriteCounted is [Writer.WriteAll] that also returns how many bytes an error has left unwritten.
func (w *Writer) WriteCounted(pieces ...[]byte) (unwritten int, err error) {
	w.left = pieces
	if w.raw != nil && bypass.Load() {
		_ = w.raw.Control(w.call) // as in Send
	}
	if len(w.left) > 0 {
		_, err = w.left.WriteTo(w.conn)
	}
	for _, piece := range w.left {
		unwritten += len(piece)
	}
	w.left = nil
	return unwritten, err
}

// try makes one system call that writes w.left, the unwritten pieces, to the socket without blocking. It removes from
// w.left the bytes that the socket has accepted, and ignores errors. If the process bypasses Go's scheduler, the call
// is a raw writev of several pieces. Otherwise it is an ordinary write of the first piece.
func (w *Writer) try(fd uintptr) {
	var n int
	if bypass.Load() {
		n = write(fd, w.left[:min(len(w.left), piecesMax)])
	} else {
		n = writeFirst(fd, w.left)
	}
	for len(w.left) > 0 && n >= len(w.left[0]) {
		n -= len(w.left[0])
		w.left[0] = nil
		w.left = w.left[1:]
	}
	if n > 0 {
		w.left[0] = w.left[0][n:]
	}
}

// writeFirst writes the first piece with an ordinary call, and returns how many bytes the socket has accepted.
func writeFirst(fd uintptr, pieces [][]byte) (n int) {
	if len(pieces) > 0 {
		n, _ = syscall.Write(int(fd), pieces[0])
	}
	return max(n, 0)
}
