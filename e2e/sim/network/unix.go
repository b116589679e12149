package network

import (
	"errors"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// unixConn is a connection that can pass files, and say which process is at its other end.
type unixConn struct{ *conn }

func (c *conn) public() net.Conn {
	if c.address.Network() != "unix" {
		return c
	}
	if wrap := c.owner.network.WrapUnix; wrap != nil {
		return wrap(unixConn{c})
	}
	return unixConn{c}
}

func (c unixConn) CloseWrite() error {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	c.send(nil)
	return nil
}

// WriteMsgUnix passes real descriptors, because all processes have one table of them.
func (c unixConn) WriteMsgUnix(p, control []byte, _ *net.UnixAddr) (n, controlBytes int, err error) {
	messages, err := syscall.ParseSocketControlMessage(control)
	if err != nil {
		return 0, 0, err
	}
	files, err := syscall.ParseUnixRights(&messages[0])
	for i := 0; i < len(files) && err == nil; i++ {
		files[i], err = syscall.Dup(files[i])
	}
	if err != nil {
		return 0, 0, err
	}
	c.peer.control = syscall.UnixRights(files...)
	n, err = c.Write(p)
	return n, len(control), err
}

func (c unixConn) ReadMsgUnix(p, control []byte) (n, controlBytes, flags int, _ *net.UnixAddr, err error) {
	n, err = c.Read(p)
	controlBytes, c.control = copy(control, c.control), nil
	return n, controlBytes, 0, nil, err
}

func (c unixConn) SyscallConn() (syscall.RawConn, error) {
	return peerSocket(c.peer.owner.Descriptor), nil
}

// peerSocket carries no data.
type peerSocket uintptr

func (peerSocket) Read(func(uintptr) bool) error      { return errors.ErrUnsupported }
func (peerSocket) Write(func(uintptr) bool) error     { return errors.ErrUnsupported }
func (s peerSocket) Control(f func(fd uintptr)) error { f(uintptr(s)); return nil }

// File returns a file that stands for the listener's socket, for [Sockets.FileListener].
func (l *listener) File() (*os.File, error) {
	fd, err := unix.MemfdCreate("socket", 0)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "socket")
	l.file, err = f.Stat()
	return f, err
}

// FileListener is [net.FileListener]. Unlike a real socket, this one ends with its last listener.
func (s *Sockets) FileListener(f *os.File) (net.Listener, error) {
	file, err := f.Stat()
	if err != nil {
		return nil, err
	}
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	for _, l := range s.network.listeners {
		if os.SameFile(l.file, file) {
			second := &listener{owner: s, address: l.address, queue: l.queue, closed: make(chan struct{}), file: file, inherited: true}
			s.network.listeners = append(s.network.listeners, second)
			return second, nil
		}
	}
	return nil, syscall.ENOTSOCK
}
