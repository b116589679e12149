package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/wait"
)

const (
	watchInterval = 30 * time.Second
	// A player that adds nothing to its timeline hangs if it uses silentCPUMax meanwhile, because a goroutine that never
	// blocks stops simulated time.
	silentCPUMax = 45 * time.Second
	// It also hangs if it sleeps, and uses less than intervalCPUMin, in asleepIntervals successive intervals. One is not
	// enough, because the player may have waited for this program to read its output.
	intervalCPUMin  = 20 * time.Millisecond
	asleepIntervals = 2
	// A player that is held up gets much longer, because a busy machine may be the cause.
	idleIntervals = 20
)

// activity is what a player has done up to the end of an interval.
type activity struct {
	printed bool          // it has added to its timeline in the interval
	cpu     time.Duration // since its start
	heldUp  bool          // a thread waits for a processor, or inside the kernel
}

// watchdog tells a player that hangs from one that a busy machine has slowed down. Real time alone cannot do that.
type watchdog struct {
	cpu        time.Duration // at the end of the previous interval
	printedCPU time.Duration // at the end of the last interval with output
	idle       int           // successive intervals
	asleep     int           // successive intervals in which it was idle and not held up
}

// observe takes the activity of the next interval, and returns how the player hangs, or "".
func (w *watchdog) observe(a activity) string {
	switch {
	case a.printed || a.cpu-w.cpu >= intervalCPUMin:
		w.idle = 0
		w.asleep = 0
	case a.heldUp:
		w.idle++
		w.asleep = 0
	default:
		w.idle++
		w.asleep++
	}
	w.cpu = a.cpu
	if a.printed {
		w.printedCPU = a.cpu
	}

	switch {
	case a.cpu-w.printedCPU > silentCPUMax:
		return "the player computes without end"
	case w.asleep >= asleepIntervals:
		return "the player sleeps"
	case w.idle >= idleIntervals:
		return "the player waits for a processor or inside the kernel"
	}
	return ""
}

// quitIfHung makes a player that hangs print its stacks and exit, and returns how it hung. It returns "" if ctx ends
// first. printed is set whenever the player adds to its timeline.
func quitIfHung(ctx context.Context, player *os.Process, printed *atomic.Bool) string {
	var w watchdog
	for range wait.Every(ctx, watchInterval) {
		if how := w.observe(activity{printed: printed.Swap(false), cpu: cpuTime(player.Pid), heldUp: isHeldUp(player.Pid)}); how != "" {
			_ = player.Signal(syscall.SIGQUIT) // fails after the exit
			return how
		}
	}
	return ""
}

func cpuTime(pid int) time.Duration {
	var clock unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|2), &clock) // the ID that clock_getcpuclockid gives; fails after the exit
	return time.Duration(clock.Nano())
}

// isHeldUp reports whether a thread of a process is runnable, or in an uninterruptible wait.
func isHeldUp(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid)) // it fails only for a malformed pattern
	for _, file := range threads {
		status, _ := os.ReadFile(file) // the thread may have exited
		if bytes.Contains(status, []byte("\nState:\tR")) || bytes.Contains(status, []byte("\nState:\tD")) {
			return true
		}
	}
	return false
}

var (
	activeStack = regexp.MustCompile(`(?m)^goroutine .*\[(?:running|syscall).*synctest bubble.*\n(?:.+\n)+`)
	stackCall   = regexp.MustCompile(`(?m)^(\S+)\(.*\)$`)
)

// hungIn returns the innermost calls of the simulated goroutine that is active in a dump of stacks. A CI may keep only
// the finding, and not the timeline.
func hungIn(dump []byte) string {
	const callsShown = 12
	var calls []string
	for _, call := range stackCall.FindAllSubmatch(activeStack.Find(dump), callsShown) {
		calls = append(calls, string(call[1]))
	}
	if len(calls) == 0 {
		return "no simulated goroutine"
	}
	return strings.Join(calls, " < ")
}
