// Package otheruser lets a test act as an ordinary account of the machine. That needs root.
package otheruser

import (
	"cmp"
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"
)

// The account `nobody`, and its group. Distributions differ only in the group's name.
const (
	ID    = 65534
	Named = "(uid 65534)" // in a refusal
	Group = "65534"
)

// Need skips a test that does not run as root.
func Need(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED: only root may act as another user")
	}
}

// Dialer returns a dialer whose sockets belong to the other user.
func Dialer(t testing.TB) *net.Dialer {
	t.Helper()
	Need(t)
	return &net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), ID, ID) })
		return cmp.Or(controlErr, err)
	}}
}

// Accept accepts a connection as the other user.
func Accept(t testing.TB, l net.Listener) net.Conn {
	t.Helper()
	Need(t)
	runtime.LockOSThread() // a new socket belongs to the file system user of its thread
	defer runtime.UnlockOSThread()
	_ = syscall.Setfsuid(ID) // the call reports no failure
	defer func() { _ = syscall.Setfsuid(0) }()
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return conn
}
