// Package kernel gives the simulator what an operating system gives a host: processes, clocks and disks.
//
// All simulated processes are goroutines of one program, in one bubble of testing/synctest. Time stands still while any
// goroutine can run, so a timeout costs nothing and a busy machine causes none. The rest needs the changes to Go in
// package overlay:
//
//   - Each goroutine and timer belongs to a [Process], and the scheduler skips the goroutines of a stopped one.
//   - Each process reads the wall clock of its host. The monotonic clock is shared.
//   - One goroutine runs at a time, until it blocks. So the simulator's own state needs no locks.
//   - The seed makes every random choice: of the scheduler, of select, of maps, and of math/rand and crypto/rand.
//
// The program runs in Linux namespaces of its own, without a network. Each disk is a tmpfs there. The kernel
// sees each system call first, and so knows what a power cut may take from a [Disk].
package kernel

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"runtime/metrics"
	"syscall"
	"testing/synctest"
	"time"
)

// Root is the folder of all simulated files. A private mount hides the machine's own.
const Root = "/tmp"

// Isolate makes a command start its program as [Run] requires.
func Isolate(cmd *exec.Cmd) {
	cmd.Env = []string{
		"HOME=" + Root, "TZ=UTC", "GOMAXPROCS=1", "GOGC=off", "GODEBUG=gcstoptheworld=2",
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS |
			syscall.CLONE_NEWPID,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
}

// Kernel knows the disks and the open files of all hosts.
type Kernel struct {
	disks map[uint64]*Disk // by device
	files map[int]*openFile
	// exited says of each process whether it has ended, by its ID from firstID on.
	exited []bool
	// inside is set while the kernel makes system calls of its own. It must not block meanwhile.
	inside bool
}

// Run calls main in simulated time, and ends the program with its result. It returns only if it cannot begin.
func Run(seed uint64, main func(*Kernel) (exitCode int)) error {
	if os.Getpid() != 1 {
		return fmt.Errorf("%s has no namespaces of its own: start it with `go run ./e2e/sim`", os.Args[0])
	}
	if err := mount(Root, 0, diskBytes); err != nil {
		return err
	}
	if err := os.Chdir(Root); err != nil {
		return err
	}
	if err := syscall.Sethostname([]byte("simulator")); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}
	// The first call for a signal waits for a thread, which must happen outside the bubble. It also holds a lock of the whole
	// simulator meanwhile, which a simulated process that is killed just then would never release.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGPIPE)
	runtime.MemProfileRate = 0
	runtime.GC()
	k := &Kernel{disks: map[uint64]*Disk{}, files: map[int]*openFile{}}
	return simulate(seed, k.intercept, func() {
		go collectGarbage()
		go k.writeBack()
		os.Exit(main(k))
	})
}

// collectGarbage replaces Go's concurrent collector, which would interrupt goroutines at points that real time chooses.
func collectGarbage() {
	const garbageBytesMin = 192 << 20
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/live:bytes"}}
	for range time.Tick(250 * time.Millisecond) {
		synctest.Wait()
		metrics.Read(heap)
		if used, live := heap[0].Value.Uint64(), heap[1].Value.Uint64(); used > live+max(live, garbageBytesMin) {
			runtime.GC()
		}
	}
}
