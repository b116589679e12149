//go:build simulator

package kernel

import (
	"context"
	"net"
	"os"
	"runtime"
	"syscall"
)

type (
	scheduled = runtime.SimProcess
	call      = syscall.SimCall
)

func current() *scheduled { return runtime.SimCurrent() }

// WrapUnix gives a simulated connection the type of a unix socket.
func WrapUnix(c net.Conn) net.Conn { return &net.UnixConn{SimUnix: c.(net.SimUnix)} }

func simulate(seed uint64, intercept func(call) (uintptr, syscall.Errno), main func()) error {
	syscall.SimSyscall = intercept
	net.SimDial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return Current().sockets.Dial(ctx, network, address)
	}
	net.SimListen = func(network, address string) (net.Listener, error) {
		return Current().sockets.Listen(network, address)
	}
	net.SimFileListener = func(f *os.File) (net.Listener, error) { return Current().sockets.FileListener(f) }
	runtime.SimRun(seed, main)
	return nil
}
