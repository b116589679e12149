package world

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/cmd/tidemark/inprocess"
	"tidemark/e2e/sim/kernel"
	"tidemark/e2e/sim/network"
	"tidemark/internal/nbd/nbdclient"
)

const (
	// Killed is the exit code of a process that was killed, as a shell reports it.
	Killed = 137
	// A host treats its service as systemd does.
	restartDelay = 5 * time.Second
	stopTimeout  = 90 * time.Second
	// exitDelay lets the last goroutines of a command end by themselves, without a network, which frees their memory.
	exitDelay = time.Minute
	// commandTimeout is how long the operator waits for a command before killing it.
	commandTimeout = 10 * time.Minute
)

// Host is a machine with an address, a clock, a disk, and at most one service: a node or a gateway.
type Host struct {
	Name string
	Disk *kernel.Disk

	address netip.Addr
	machine kernel.Machine
	outside *kernel.Machine
	network *network.Network

	serviceArgs []string
	service     *Process // nil while it is meant to be down
	frozen      bool
	steadySince time.Time      // the service has run since then, and its disk has not changed
	badLinks    map[*Host]bool // cut or slow
}

func (h *Host) data() string { return filepath.Join(h.Disk.Folder, "data") }

// Up reports whether the host's service runs, and is not frozen.
func (h *Host) Up() bool { return h.service != nil && !h.service.Ended() && !h.frozen }

// Flag returns the value of a flag of the host's service, or "".
func (h *Host) Flag(name string) string {
	if i := slices.Index(h.serviceArgs, name); i >= 0 && i+1 < len(h.serviceArgs) {
		return h.serviceArgs[i+1]
	}
	return ""
}

// IsGateway reports whether the host's service is a gateway.
func (h *Host) IsGateway() bool { return len(h.serviceArgs) > 0 && h.serviceArgs[0] == "gateway" }

// OpenFiles counts the files that the host's service has open.
func (h *Host) OpenFiles() int {
	if h.service == nil {
		return 0
	}
	return h.service.kernel.OpenFiles()
}

// start starts a host's service, and starts it again whenever it ends by itself.
func (w *World) start(h *Host) {
	w.network.PowerOn(h.address)
	p := h.spawn(h.serviceArgs, serviceLog{w.Timeline, h.Name})
	h.service, h.frozen, h.steadySince = p, false, w.Now()
	go func() {
		<-p.ended
		w.Logf(h.Name, "exit code %d", p.Code)
		if h.service == p {
			w.OnExit(h, p.Code)
		}
		time.Sleep(restartDelay)
		if h.service == p {
			w.start(h)
		}
	}()
}

// Dial opens an NBD export as a program on this host does.
func (h *Host) Dial(ctx context.Context, address, export string) (*nbdclient.Conn, error) {
	defer kernel.Current().Enter()
	kernel.NewProcess(h.outside, h.network.SocketsAt(h.address)).Enter()
	return nbdclient.Dial(ctx, "tcp", address, export)
}

// Run runs a command line of tidemark to its end.
func (h *Host) Run(args ...string) *Process { return h.Start(args...).Wait() }

// Start starts a command line of tidemark.
func (h *Host) Start(args ...string) *Process { return h.spawn(args, nil) }

// Process is one run of tidemark.
type Process struct {
	Args           []string
	Stdout, Stderr strings.Builder
	Code           int // once it has ended

	kernel    *kernel.Process
	terminate context.CancelFunc
	ended     chan struct{}
}

func (h *Host) spawn(args []string, stderr io.Writer) *Process {
	ctx, cancel := context.WithCancel(context.Background())
	sockets := h.network.SocketsAt(h.address)
	p := &Process{
		Args: args, terminate: cancel, ended: make(chan struct{}),
		kernel: kernel.NewProcess(&h.machine, sockets),
	}
	isCommand := stderr == nil
	if isCommand {
		stderr = &p.Stderr
	}
	go func() {
		p.kernel.Enter()
		time.Sleep(time.Microsecond) // the scheduler now notices if the process is dead already
		code := inprocess.Run(ctx, args, strings.NewReader(""), &p.Stdout, stderr)
		cancel()
		p.end(code)
		if isCommand {
			sockets.Close()
			time.Sleep(exitDelay)
		}
		p.kernel.Kill()
	}()
	return p
}

func (p *Process) end(code int) {
	if !p.Ended() {
		p.Code = code
		close(p.ended)
	}
}

// Ended reports whether the process has exited or was killed.
func (p *Process) Ended() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// Kill sends SIGKILL.
func (p *Process) Kill() {
	p.kernel.Kill()
	p.end(Killed)
}

// Stop sends SIGTERM, and SIGKILL if that does not end the process in time.
func (p *Process) Stop() {
	p.terminate()
	p.kernel.Thaw()
	p.killAfter(stopTimeout)
}

// Wait returns the process once it has ended.
func (p *Process) Wait() *Process {
	p.killAfter(commandTimeout)
	return p
}

func (p *Process) killAfter(timeout time.Duration) {
	select {
	case <-p.ended:
	case <-time.After(timeout):
		p.Kill()
	}
}

// AwaitReady waits until a server has said that it is ready.
func (p *Process) AwaitReady() error {
	for began := time.Now(); !strings.HasPrefix(p.Stdout.String(), "ready"); time.Sleep(20 * time.Millisecond) {
		if p.Ended() || time.Since(began) > readyTimeout {
			return fmt.Errorf("`%s` has not become ready: %s", strings.Join(p.Args, " "), &p.Stderr)
		}
	}
	return nil
}

// Err returns an error unless the exit code is zero.
func (p *Process) Err() error {
	if p.Code == 0 {
		return nil
	}
	lines := strings.Split(strings.TrimSpace(p.Stderr.String()), "\n")
	return fmt.Errorf("`%s` exits with %d: %s", strings.Join(p.Args, " "), p.Code, lines[len(lines)-1])
}
