package kernel

import (
	"context"
	"math/rand/v2"
	"net"
	"syscall"
	"time"
)

// syncDelayMax bounds how long a sync takes. Without a delay, no fault could fall between a write and its sync.
const syncDelayMax = time.Millisecond

// Clock is a host's wall clock, as its distance from the bubble's.
type Clock int64

// Move steps the clock.
func (c *Clock) Move(by time.Duration) { *c += Clock(by) }

// Sockets is a process's access to the network.
type Sockets interface {
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
	// Close closes all listeners and connections.
	Close()
}

// Process is a goroutine with all that it starts and opens.
type Process struct {
	scheduled scheduled
	sockets   Sockets
	files     map[int]bool // the open descriptors
}

// NewProcess returns a process without goroutines.
func NewProcess(clock *Clock, sockets Sockets) *Process {
	p := &Process{sockets: sockets, files: map[int]bool{}}
	p.scheduled.Owner, p.scheduled.Clock = p, (*int64)(clock)
	return p
}

// Current returns the process of the calling goroutine, or nil.
func Current() (p *Process) {
	if s := current(); s != nil {
		p, _ = s.Owner.(*Process)
	}
	return p
}

// Enter moves the calling goroutine into the process.
func (p *Process) Enter() { p.scheduled.Enter() }

// Freeze has the effect of SIGSTOP.
func (p *Process) Freeze() { p.scheduled.Stop() }

// Thaw has the effect of SIGCONT.
func (p *Process) Thaw() { p.scheduled.Continue() }

// Kill has the effect of SIGKILL, except that the memory of the goroutines is never freed.
func (p *Process) Kill() {
	p.scheduled.Kill()
	p.sockets.Close()
	for fd := range p.files { // neither call fails for an open descriptor
		// A mapping of the file would keep its lock.
		_ = syscall.Flock(fd, syscall.LOCK_UN)
		// This closes the file but keeps its number taken, because the finalizer of an os.File may still close that.
		_ = syscall.Dup3(syscall.Stdin, fd, 0)
	}
	clear(p.files)
}

// OpenFiles counts the files that the process has open.
func (p *Process) OpenFiles() int { return len(p.files) }

// descriptors has the process of each open file.
type descriptors map[int]*Process

func (d descriptors) afterSyscall(trap, argument, result uintptr) {
	switch trap {
	case syscall.SYS_OPENAT:
		if p := Current(); p != nil {
			d[int(result)], p.files[int(result)] = p, true
		}
	case syscall.SYS_CLOSE:
		if p := d[int(argument)]; p != nil {
			delete(p.files, int(argument))
			delete(d, int(argument))
		}
	case syscall.SYS_FSYNC, syscall.SYS_FDATASYNC:
		time.Sleep(rand.N(syncDelayMax))
	}
}
