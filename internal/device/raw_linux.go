package device

import (
	"io"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// rawIO reads and writes a descriptor that never blocks, without announcing the system calls to Go's scheduler. Each
// announcement after a pause wakes the runtime's monitor thread, which would double what a request costs a helper.
type rawIO struct{ conn syscall.RawConn }

func newRawIO(c syscall.Conn) rawIO {
	conn, _ := c.SyscallConn() // it fails only for nil
	return rawIO{conn}
}

// call makes the read or write system call with the number trap on the buffer p, and returns the number of bytes
// transferred. wait is the Read or Write method of a [syscall.RawConn]. If the descriptor is not ready, that method
// waits until it is, and repeats the system call.
func (rawIO) call(wait func(func(fd uintptr) bool) error, trap uintptr, p []byte) (int, error) {
	var n uintptr
	var errno unix.Errno
	err := wait(func(fd uintptr) bool {
		for errno = unix.EINTR; errno == unix.EINTR; {
			n, _, errno = unix.RawSyscall(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)))
		}
		return errno != unix.EAGAIN
	})
	if err != nil {
		return 0, err
	}
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// Read implements [io.Reader].
func (r rawIO) Read(p []byte) (int, error) {
	n, err := r.call(r.conn.Read, unix.SYS_READ, p)
	if n == 0 && err == nil && len(p) > 0 {
		return 0, io.EOF
	}
	return n, err
}

// Write implements [io.Writer].
func (r rawIO) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		var n int
		n, err = r.call(r.conn.Write, unix.SYS_WRITE, p[written:])
		written += n
	}
	return written, err
}

// rawSocket returns a socket that uses [rawIO].
func rawSocket(conn net.Conn) io.ReadWriteCloser {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return conn
	}
	return struct {
		rawIO
		io.Closer
	}{newRawIO(socket), conn}
}
