package kernel

import (
	"context"
	"net"
	"os"
	"syscall"
	"time"
)

// firstID is the first process ID. No real process or descriptor has so high a number.
const firstID = 1 << 24

// Clock is a host's wall clock, as its distance from the bubble's.
type Clock int64

// Move steps the clock.
func (c *Clock) Move(by time.Duration) { *c += Clock(by) }

// Machine is what the processes of one host share, besides its disk and address.
type Machine struct {
	Name  string // if it is empty, the host has the simulator's name
	Clock Clock
	// Private has the absolute paths at which each host has a file or a folder of its own, and where that really is.
	Private map[string]string
}

// Sockets is a process's access to the network.
type Sockets interface {
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
	FileListener(*os.File) (net.Listener, error)
	// Close closes all listeners and connections.
	Close()
}

// Process is a goroutine with all that it starts and opens.
type Process struct {
	kernel    *Kernel
	id        int
	scheduled scheduled
	machine   *Machine
	sockets   Sockets
	files     map[int]bool // the open descriptors
}

// NewProcess returns a process without goroutines.
func (k *Kernel) NewProcess(machine *Machine, sockets Sockets) *Process {
	p := &Process{kernel: k, id: firstID + len(k.exited), machine: machine, sockets: sockets, files: map[int]bool{}}
	k.exited = append(k.exited, false)
	p.scheduled.Owner, p.scheduled.Clock = p, (*int64)(&machine.Clock)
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

// ID returns the process ID.
func (p *Process) ID() int { return p.id }

// PeerDescriptor returns a descriptor for which getsockopt names this process as the peer.
func (p *Process) PeerDescriptor() uintptr { return uintptr(p.id) }

// Exit closes the sockets, and frees the ID. The goroutines go on, so that they can fail.
func (p *Process) Exit() {
	p.kernel.exited[p.id-firstID] = true
	p.sockets.Close()
}

// Kill has the effect of SIGKILL, except that the memory of the goroutines is never freed.
func (p *Process) Kill() {
	p.scheduled.Kill()
	p.Exit()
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
