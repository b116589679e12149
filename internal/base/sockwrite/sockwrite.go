// Package sockwrite writes to a socket without blocking, on the caller's goroutine. This fast path saves waking a
// writer goroutine, which matters to a peer that waits for each message.
package sockwrite

import (
	"io"
	"net"
	"syscall"
)

// bytesMax is the longest message that takes the fast path: 16 KiB of data with a header. That delays the sender by at
// most a few microseconds.
const bytesMax = 17 << 10

// Writer is the fast path of one connection. One goroutine at a time may use it.
type Writer struct {
	raw   syscall.RawConn  // nil: there is no plain socket
	call  func(fd uintptr) // write, bound once
	bytes []byte           // the bytes left to write
}

// To returns the fast path of a connection. It writes nothing unless conn is a plain socket.
func To(conn io.Writer) *Writer {
	w := &Writer{}
	w.call = w.write
	switch c := conn.(type) { // Go's own sockets never block; TLS has no fast path
	case *net.UnixConn:
		w.raw, _ = c.SyscallConn()
	case *net.TCPConn:
		w.raw, _ = c.SyscallConn()
	}
	return w
}

// Send writes as much of a message as the socket accepts at once, and returns the rest. It reports no error: the caller
// gets the same error when it writes the rest.
func (w *Writer) Send(message []byte) []byte {
	if w.raw == nil || len(message) > bytesMax {
		return message
	}
	w.bytes = message
	_ = w.raw.Control(w.call)
	message, w.bytes = w.bytes, nil
	return message
}

func (w *Writer) write(fd uintptr) {
	if n, err := syscall.Write(int(fd), w.bytes); err == nil {
		w.bytes = w.bytes[n:]
	}
}
