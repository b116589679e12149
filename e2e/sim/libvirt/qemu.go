package libvirt

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/wait"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
)

const (
	// libvirt gives qemu so long to open its disks, and to end.
	launchTimeout = 30 * time.Second
	exitTimeout   = 10 * time.Second
	// reconnectDelayMax bounds qemu's pause between two attempts to reconnect a disk.
	reconnectDelayMax = 16 * time.Second
)

// ErrPoweredOff ends the requests of a virtual machine that has ended.
var ErrPoweredOff = errors.New("the virtual machine is off")

// Process is that of a qemu.
type Process interface {
	ID() int
	Dial(ctx context.Context, socket, export string) (*nbdclient.Conn, error)
	// Exit closes its connections.
	Exit()
}

// VM is one run of qemu.
type VM struct {
	Drives []*Drive
	// Changed is when it was last paused or resumed, and Resumes counts the latter.
	Changed time.Time
	Resumes int
	// FirstError is when an I/O error first reached the guest that a watcher can learn of.
	FirstError time.Time

	domain  *Domain
	live    *libvirtxml.Domain
	process Process // nil before its launch
	paused  bool
	reason  libvirt.DomainPausedReason
	failed  *Drive // that has paused it
	asked   bool   // to shut down
	ending  bool
	ended   chan struct{}
	signal  wait.Signal // fires when it is resumed or ends, and when a drive reconnects
}

// Drive is a disk of a virtual machine. It passes a guest's requests on, and applies its error policy to their results.
type Drive struct {
	Export string

	vm             *VM
	target, alias  string
	socket, policy string
	reconnectDelay time.Duration // for which requests wait for a new connection
	size           uint64
	conn           *nbdclient.Conn // nil while it reconnects
	broken         time.Time
	failures       int
}

func newVM(dom *Domain, live *libvirtxml.Domain) *VM {
	return &VM{domain: dom, live: live, paused: true, reason: libvirt.DomainPausedStartingUp, ended: make(chan struct{})}
}

// Name returns that of the domain.
func (vm *VM) Name() string { return vm.live.Name }

// Active reports whether its qemu exists.
func (vm *VM) Active() bool { return !vm.ending }

// Running reports whether it is active and not paused.
func (vm *VM) Running() bool { return vm.Active() && !vm.paused }

// PausedByError reports whether it is active, and an I/O error has paused it.
func (vm *VM) PausedByError() bool { return vm.Active() && vm.failed != nil }

// Stopping reports whether the guest is to shut down, or has no power any more.
func (vm *VM) Stopping() bool { return vm.asked || vm.ending }

// launch opens the disks.
func (vm *VM) launch(p Process) (err error) {
	vm.process = p
	ctx, cancel := context.WithTimeout(context.Background(), launchTimeout)
	defer cancel()
	for _, disk := range vm.live.Devices.Disks {
		source := disk.Source.Network
		k := &Drive{
			Export: source.Name, vm: vm, target: disk.Target.Dev, alias: disk.Alias.Name, socket: source.Hosts[0].Socket, policy: disk.Driver.ErrorPolicy,
		}
		if source.Reconnect != nil {
			k.reconnectDelay, _ = time.ParseDuration(source.Reconnect.Delay + "s") // without a number, requests do not wait
		}
		if k.conn, err = p.Dial(ctx, k.socket, k.Export); err != nil {
			return failure(libvirt.ErrInternalError, "internal error: process exited while connecting to monitor: %v", err)
		}
		vm.Drives, k.size = append(vm.Drives, k), k.conn.Size()
		if k.conn.ReadOnly() && disk.ReadOnly == nil {
			return failure(libvirt.ErrInternalError, "internal error: qemu unexpectedly closed the monitor: Block node is read-only")
		}
	}
	return nil
}

func (vm *VM) pause(reason libvirt.DomainPausedReason, failed *Drive) {
	if !vm.paused || vm.reason == libvirt.DomainPausedStartingUp {
		vm.paused, vm.reason, vm.failed, vm.Changed = true, reason, failed, time.Now()
	}
}

func (vm *VM) resume() {
	if vm.paused {
		vm.paused, vm.failed, vm.Changed = false, nil, time.Now()
		vm.Resumes++
		vm.signal.Notify()
	}
}

// PowerOff ends qemu, which first disconnects its disks if they answer.
func (vm *VM) PowerOff() {
	if vm.ending {
		<-vm.ended
		return
	}
	vm.ending = true
	vm.signal.Notify()
	ctx, cancel := context.WithTimeout(context.Background(), exitTimeout)
	defer cancel()
	for _, k := range vm.Drives {
		if k.conn != nil {
			_ = k.conn.Close(ctx) // the connection ends either way
		}
	}
	vm.exit()
}

func (vm *VM) exit() {
	if wait.Fired(vm.ended) {
		return
	}
	vm.ending = true
	if vm.process != nil {
		vm.process.Exit()
	}
	close(vm.ended)
	vm.signal.Notify()
}

// Size returns the size that the disk had at the start.
func (k *Drive) Size() uint64 { return k.size }

// ReadAt is [nbdclient.Conn.ReadAt].
func (k *Drive) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return k.do(true, func(c *nbdclient.Conn) error { return c.ReadAt(ctx, p, off) })
}

// WriteAt is [nbdclient.Conn.WriteAt].
func (k *Drive) WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error {
	return k.do(true, func(c *nbdclient.Conn) error { return c.WriteAt(ctx, p, off, fua) })
}

// Zero is [nbdclient.Conn.Zero].
func (k *Drive) Zero(ctx context.Context, off, length uint64, fua bool) error {
	return k.do(true, func(c *nbdclient.Conn) error { return c.Zero(ctx, off, length, fua) })
}

// Trim is [nbdclient.Conn.Trim]. qemu does not count its failures.
func (k *Drive) Trim(ctx context.Context, off, length uint64, fua bool) error {
	return k.do(false, func(c *nbdclient.Conn) error { return c.Trim(ctx, off, length, fua) })
}

// Flush is [nbdclient.Conn.Flush].
func (k *Drive) Flush(ctx context.Context) error {
	return k.do(true, func(c *nbdclient.Conn) error { return c.Flush(ctx) })
}

// do makes a request while the guest runs, and repeats it after each pause that it has caused.
func (k *Drive) do(counted bool, request func(*nbdclient.Conn) error) error {
	for vm := k.vm; ; {
		for changed := vm.signal.Watch(); vm.Active() && vm.paused; changed = vm.signal.Watch() {
			<-changed
		}
		err := k.try(request)
		switch {
		case !vm.Active():
			return ErrPoweredOff
		case err == nil:
			return nil
		case k.policy == "stop", k.policy == "" && errors.Is(err, wire.ENOSPC):
			if !vm.paused {
				vm.domain.daemon.Host.Logf("%s pauses: %s: %v", vm.Name(), k.target, err)
			}
			vm.pause(libvirt.DomainPausedIoerror, k)
		default:
			k.report(counted)
			return err
		}
	}
}

func (k *Drive) report(counted bool) {
	vm := k.vm
	event := libvirt.DomainEventIOErrorMsg{Dom: vm.domain.ref(), DevAlias: k.alias, Action: int32(libvirt.DomainEventIoErrorReport)}
	vm.domain.daemon.publish(&libvirt.DomainEventCallbackIOErrorMsg{Msg: event})
	if !counted {
		return
	}
	if k.failures++; vm.FirstError.IsZero() {
		vm.FirstError = time.Now()
	}
}

// try makes a request on the present connection, and again on the next if the drive may wait for that.
func (k *Drive) try(request func(*nbdclient.Conn) error) error {
	for k.vm.Active() {
		changed, conn := k.vm.signal.Watch(), k.conn
		if conn == nil {
			select {
			case <-changed:
				continue
			case <-time.After(k.reconnectDelay - time.Since(k.broken)):
				return fmt.Errorf("%w: the disk is not connected", wire.EIO)
			}
		}
		if err := request(conn); err == nil || errors.As(err, new(nbdclient.Errno)) {
			return err
		}
		if k.conn == conn {
			k.conn, k.broken = nil, time.Now()
			go k.reconnect()
		}
	}
	return ErrPoweredOff
}

func (k *Drive) reconnect() {
	for delay := time.Second; k.vm.Active(); delay = min(2*delay, reconnectDelayMax) {
		conn, err := k.vm.process.Dial(context.Background(), k.socket, k.Export)
		if err == nil && !conn.ReadOnly() && conn.Size() == k.size {
			k.conn = conn
			k.vm.signal.Notify()
			return
		}
		if err == nil {
			_ = conn.Close(context.Background()) // it has not been used
		}
		time.Sleep(delay)
	}
}
