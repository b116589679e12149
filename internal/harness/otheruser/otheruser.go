// Package otheruser lets a test act as an ordinary account of the machine. That needs root.
package otheruser

import (
	"cmp"
	"net"
	"os"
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
