// Package sockwrite writes to a socket what it takes at once. A peer that waits for each message is spared the waking
// of a writing goroutine that way.
package sockwrite

import (
	"io"
	"net"
	"syscall"
)

// bytesMax is the longest message that takes the shortcut: 16 KiB of data with a header. Who sends it is held up for
// no more than a few microseconds.
const bytesMax = 17 << 10

// Writer is the shortcut to one connection. One goroutine at a time uses it.
type Writer struct {
	raw   syscall.RawConn  // nil: there is no plain socket
	call  func(fd uintptr) // write, bound once
	bytes []byte           // what is left to write
}

// To returns the shortcut to a connection, which takes nothing unless that is a plain socket.
func To(conn io.Writer) *Writer {
	w := &Writer{}
	w.call = w.write
	switch c := conn.(type) { // Go's own sockets never block; under TLS there is no shortcut
	case *net.UnixConn:
		w.raw, _ = c.SyscallConn()
	case *net.TCPConn:
		w.raw, _ = c.SyscallConn()
	}
	return w
}

// Send returns what is left of a message. It reports no failure: whoever writes the rest meets that again.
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
