//go:build !simulator

package kernel

import (
	"errors"
	"net"
	"syscall"
	"unsafe"
)

// scheduled stands in for the type that the overlay adds to the runtime, so that an ordinary Go can check this package.
type scheduled struct {
	Owner any
	Clock *int64
}

func (*scheduled) Enter()    {}
func (*scheduled) Stop()     {}
func (*scheduled) Continue() {}
func (*scheduled) Kill()     {}

// call stands in for syscall.SimCall.
type call struct {
	Trap uintptr
	Args [6]uintptr
}

func (*call) Do() (uintptr, syscall.Errno) { return 0, syscall.ENOSYS }
func (*call) Pointer(int) unsafe.Pointer   { return nil }
func (*call) SetPath(int, string)          {}

func current() *scheduled { return nil }

// WrapUnix gives a simulated connection the type of a unix socket.
func WrapUnix(c net.Conn) net.Conn { return c }

func simulate(uint64, func(call) (uintptr, syscall.Errno), func()) error {
	return errors.New("this program was built without the overlay: start it with `go run ./e2e/sim`")
}
