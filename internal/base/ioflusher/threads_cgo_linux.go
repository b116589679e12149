//go:build cgo

package ioflusher

/*
#include <errno.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static _Atomic int option, last_thread;

static void enable(int number) {
	int saved = errno;
	if (prctl(option, 1UL, 0UL, 0UL, 0UL) == 0)
		last_thread = syscall(SYS_gettid);
	errno = saved;
}

static int enable_on_signal(int number, int wanted) {
	struct sigaction action = {.sa_handler = enable, .sa_flags = SA_ONSTACK | SA_RESTART};
	option = wanted;
	last_thread = 0;
	sigfillset(&action.sa_mask);
	return sigaction(number, &action, 0);
}

static int last_enabled(void) { return last_thread; }
*/
import "C"

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"
)

const (
	// enableSignal is a real-time signal that neither Go nor the C library uses.
	enableSignal = syscall.Signal(60)
	// answerTimeout ends the wait for a thread that blocks the signal.
	answerTimeout = 10 * time.Second
	answerPoll    = 100 * time.Microsecond
)

var handlerMu sync.Mutex //nolint:gochecknoglobals // a process has one handler for a signal

// enableInAllThreads calls prctl(option, 1) in every thread of the process. The call affects only the thread that makes
// it, and Go's [syscall.AllThreadsSyscall] does not work in a program that links cgo. So each thread is sent a signal
// whose handler, written in C, makes the call.
func enableInAllThreads(option int) error {
	handlerMu.Lock()
	defer handlerMu.Unlock()
	// One of Go's threads blocks every signal that no channel awaits. This unused channel lets the signal reach it too.
	signal.Notify(make(chan os.Signal, 1), enableSignal)
	result, err := C.enable_on_signal(C.int(enableSignal), C.int(option))
	if result == 0 {
		err = signalAllThreads()
	}
	if err != nil {
		return fmt.Errorf("this program links cgo and cannot reach all its threads, so build it with CGO_ENABLED=0: %w", err)
	}
	return nil
}

// signalAllThreads sends each thread of the process the signal whose handler calls prctl, one thread after the other. A
// thread may start another thread before it gets the signal. So signalAllThreads lists the threads again until it finds
// no new one.
func signalAllThreads() error {
	done := map[int]bool{}
	for {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		before := len(done)
		for _, thread := range threads {
			id, err := strconv.Atoi(thread.Name())
			if err != nil {
				return err
			}
			if done[id] {
				continue
			}
			done[id] = true
			if err := signalThread(id); err != nil {
				return err
			}
		}
		if !done[os.Getpid()] {
			return errors.New("/proc belongs to another PID namespace")
		}
		if len(done) == before {
			return nil
		}
	}
}

// signalThread sends one thread of the process the signal whose handler calls prctl. It returns nil once the handler
// has recorded the thread's ID as a sign of success, or the thread has ended.
func signalThread(id int) error {
	err := syscall.Tgkill(os.Getpid(), id, enableSignal)
	start := time.Now()
	for err == nil && int(C.last_enabled()) != id {
		if time.Since(start) > answerTimeout {
			return fmt.Errorf("thread %d does not answer signal %d", id, enableSignal)
		}
		time.Sleep(answerPoll)
		err = syscall.Tgkill(os.Getpid(), id, 0) // signal 0 only checks that the thread still exists
	}
	if errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}
