//go:build simulator

package kernel

import (
	"context"
	"net"
	"runtime"
	"syscall"
)

type (
	scheduled = runtime.SimProcess
	call      = syscall.SimCall
)

func current() *scheduled { return runtime.SimCurrent() }

func simulate(seed uint64, intercept func(call) (uintptr, syscall.Errno), main func()) error {
	syscall.SimSyscall = intercept
	net.SimDial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return Current().sockets.Dial(ctx, network, address)
	}
	net.SimListen = func(network, address string) (net.Listener, error) {
		return Current().sockets.Listen(network, address)
	}
	runtime.SimRun(seed, main)
	return nil
}
