package ioflusher

import (
	"errors"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// checkThreads calls set while some threads wait and others start, and then has each ask prctl for an option.
func checkThreads(t *testing.T, set func() error, get int) {
	signal.Notify(make(chan os.Signal, 1), unix.SIGUSR1) // starts the thread that blocks other signals
	var threads sync.WaitGroup
	started, done := make(chan struct{}, 32), make(chan struct{})
	for range cap(started) {
		threads.Go(runtime.LockOSThread) // this thread ends at once
		threads.Go(func() {
			runtime.LockOSThread()
			started <- struct{}{}
			<-done
			if value, err := unix.PrctlRetInt(get, 0, 0, 0, 0); value != 1 {
				t.Errorf("thread %d has %d: %v", unix.Gettid(), value, err)
			}
		})
	}
	for range cap(started) / 2 {
		<-started
	}
	if err := set(); err != nil {
		t.Error(err)
	}
	close(done)
	threads.Wait()
}

// This option also belongs to a thread, but needs no capability.
func TestEveryThreadIsReached(t *testing.T) {
	checkThreads(t, func() error { return enableInAllThreads(unix.PR_SET_NO_NEW_PRIVS) }, unix.PR_GET_NO_NEW_PRIVS)
}

func TestSetMarksOrNamesTheCause(t *testing.T) {
	_, refusal := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0)
	if refusal == nil {
		checkThreads(t, Set, unix.PR_GET_IO_FLUSHER)
		return
	}
	t.Log("the kernel refuses:", refusal)
	if err := Set(); !errors.Is(err, refusal) || !strings.Contains(err.Error(), "it needs") {
		t.Errorf("got %v", err)
	}
}
