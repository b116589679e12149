package main

import (
	"context"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/wait"
)

const (
	watchInterval = 30 * time.Second
	// A player that adds nothing to its timeline hangs if it uses silentCPUMax meanwhile, because a goroutine that never
	// blocks stops simulated time. It also hangs if it uses less than intervalCPUMin in an interval. Real time alone would
	// blame it for a busy machine.
	silentCPUMax   = 45 * time.Second
	intervalCPUMin = 20 * time.Millisecond
)

// quitIfHung makes a player that hangs print its stacks and exit. printed is set whenever it adds to its timeline.
func quitIfHung(ctx context.Context, player *os.Process, printed *atomic.Bool) {
	var before, lastPrinted time.Duration
	for range wait.Every(ctx, watchInterval) {
		var clock unix.Timespec
		_ = unix.ClockGettime(int32(^player.Pid<<3|2), &clock) // the ID that clock_getcpuclockid gives; fails after the exit
		used := time.Duration(clock.Nano())
		if printed.Swap(false) {
			lastPrinted = used
		} else if used-lastPrinted > silentCPUMax || used-before < intervalCPUMin {
			_ = player.Signal(syscall.SIGQUIT)
		}
		before = used
	}
}
