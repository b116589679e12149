package nbd

import (
	"net"
	"syscall"
)

// shortcutMax is the longest reply that takes the shortcut, in bytes: who completes a request
// is held up for no more than a few microseconds.
const shortcutMax = 16<<10 + headroom

// shortcut writes to a socket what it takes at once. A client that waits for each reply is
// spared the waking of the writer that way. One goroutine at a time uses it.
type shortcut struct {
	raw   syscall.RawConn  // nil: there is no plain socket
	call  func(fd uintptr) // write, bound once
	bytes []byte           // what is left to write
}

func newShortcut(conn net.Conn) *shortcut {
	s := &shortcut{}
	s.call = s.write
	switch c := conn.(type) { // Go's own sockets never block; under TLS there is no shortcut
	case *net.UnixConn:
		s.raw, _ = c.SyscallConn()
	case *net.TCPConn:
		s.raw, _ = c.SyscallConn()
	}
	return s
}

// send returns what is left of a reply. It reports no failure: the writer meets that again.
func (s *shortcut) send(reply []byte) []byte {
	if s.raw == nil || len(reply) > shortcutMax {
		return reply
	}
	s.bytes = reply
	_ = s.raw.Control(s.call)
	reply, s.bytes = s.bytes, nil
	return reply
}

func (s *shortcut) write(fd uintptr) {
	if n, err := syscall.Write(int(fd), s.bytes); err == nil {
		s.bytes = s.bytes[n:]
	}
}
