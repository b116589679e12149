//go:build simulator

package kernel

import (
	"context"
	"net"
	"runtime"
	"syscall"
)

type scheduled = runtime.SimProcess

func current() *scheduled { return runtime.SimCurrent() }

func simulate(seed uint64, afterSyscall func(trap, argument, result uintptr), main func()) error {
	syscall.SimAfter = afterSyscall
	net.SimDial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return Current().sockets.Dial(ctx, network, address)
	}
	net.SimListen = func(network, address string) (net.Listener, error) {
		return Current().sockets.Listen(network, address)
	}
	runtime.SimRun(seed, main)
	return nil
}
