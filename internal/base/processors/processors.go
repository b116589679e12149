// Package processors keeps the CPUs busy while many goroutines wait for the disk.
//
// A goroutine in a system call holds one of Go's GOMAXPROCS processors, until the runtime's monitor thread notices and
// passes that on. On a small machine, the syncs of many journals so leave CPUs idle although there is work. More
// processors than CPUs prevent that. But they slow a single writer down, whose goroutines then change threads more
// often. So they are added only while they are needed.
package processors

import (
	"os"
	"runtime"
	"sync"
	"time"
)

const (
	spare = 6
	// spareTimeout is how long the spare processors outlast the need. Each change briefly stops all goroutines.
	spareTimeout = 2 * time.Second
)

// Count returns how many CPUs the process should use: GOMAXPROCS without the spare processors.
func Count() int { return min(runtime.GOMAXPROCS(0), runtime.NumCPU()) }

// Fsync returns a function that syncs a file. A goroutine that waits in a sync holds one of Go's GOMAXPROCS processors
// for a while, so many concurrent syncs can leave the CPUs idle although there is work. The function therefore raises
// GOMAXPROCS while more of its calls are in progress than there are CPUs. It never does so if the environment or a CPU
// quota has chosen GOMAXPROCS.
func Fsync() func(*os.File) error {
	cpus := runtime.NumCPU()
	if os.Getenv("GOMAXPROCS") != "" || runtime.GOMAXPROCS(0) != cpus {
		return (*os.File).Sync
	}
	c := &calls{cpus: cpus, add: func() { runtime.GOMAXPROCS(cpus + spare) }, remove: runtime.SetDefaultGOMAXPROCS}
	return func(f *os.File) error {
		c.count(1)
		defer c.count(-1)
		return f.Sync()
	}
}

// calls counts the blocking calls in progress.
type calls struct {
	cpus        int
	add, remove func() // the spare processors

	mu      sync.Mutex
	blocked int
	expiry  *time.Timer // nil: there are no spare processors
}

// count adds change to the number of file syncs in progress. If the syncs then outnumber the CPUs, count raises
// GOMAXPROCS by some spare processors, and sets a timer that removes them again. If the spare processors exist already,
// count only restarts that timer.
func (c *calls) count(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.blocked += change
	switch {
	case c.blocked <= c.cpus:
	case c.expiry == nil:
		c.add()
		c.expiry = time.AfterFunc(spareTimeout, c.expire)
	case c.expiry.Stop(): // if the timer has just fired instead, a later call adds the spare processors again
		c.expiry.Reset(spareTimeout)
	}
}

func (c *calls) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove()
	c.expiry = nil
}
