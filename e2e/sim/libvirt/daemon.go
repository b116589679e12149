package libvirt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
	"uuid"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/vfs"
)

const (
	definitionFolder = "/etc/libvirt/qemu/"
	liveFolder       = "/run/libvirt/qemu/"
	hookFolder       = "/etc/libvirt/hooks/qemu.d/"
	// reasonsSince is the first version that tells the hook why a domain has stopped.
	reasonsSince = 10_005_000
	eventsMax    = 1024
)

var errNotRunning = failure(libvirt.ErrOperationInvalid, "Requested operation is not valid: domain is not running")

// Host is what a daemon needs of its machine.
type Host interface {
	// RunHook runs `tidemark guest hook` with arguments and an input.
	RunHook(input string, args ...string) error
	NewProcess() Process
	// Boot starts the system in a virtual machine. That must call [VM.PowerOff] after [VM.Stopping].
	Boot(*VM)
	Logf(format string, args ...any)
}

// Daemon is the libvirtd of a host. Its definitions outlast a power cut.
type Daemon struct {
	Name    string
	Version uint64 // 9_000_000 for 9.0.0
	Host    Host
	// AwayUntil is when its last restart ends.
	AwayUntil time.Time

	domains     []*Domain
	lastID      int
	clients     []net.Conn
	subscribers []*subscriber
}

type subscriber struct {
	events chan any
	gone   bool
}

// Domain is a definition, a virtual machine, or both.
type Domain struct {
	Autostart bool
	// Deferred is set if the hook has refused the last start since the boot with the promise to repeat it.
	Deferred bool

	daemon     *Daemon
	config     *libvirtxml.Domain
	persistent bool
	vm         *VM         // nil while it is off
	job        *sync.Mutex // held during a start or a stop
}

// Run starts the domains that start with the host, and then serves clients.
func (d *Daemon) Run(ctx context.Context) error {
	err := errors.Join(os.MkdirAll(definitionFolder, 0o700), os.MkdirAll(liveFolder, 0o700), os.MkdirAll(hookFolder, 0o700))
	l, listenErr := new(net.ListenConfig).Listen(ctx, "tcp", ":"+port)
	if err := errors.Join(err, listenErr); err != nil {
		return err
	}
	_ = os.WriteFile(hookFolder+"tidemark", nil, 0o600) // on a full disk, commands only warn that it is missing
	for _, dom := range slices.Clone(d.domains) {
		if _ = dom.writeFiles(); dom.Autostart { // likewise
			d.Host.Logf("autostart of %s: %v", dom.config.Name, dom.Start())
		}
	}
	return d.serve(l)
}

// CutPower ends all virtual machines. The caller has killed the daemon's process.
func (d *Daemon) CutPower() {
	d.domains = slices.DeleteFunc(d.domains, func(dom *Domain) bool {
		if dom.vm != nil {
			dom.vm.exit()
		}
		dom.vm, dom.job = nil, new(sync.Mutex)
		dom.Deferred = false
		return !dom.persistent
	})
	d.subscribers, d.lastID = nil, 0
	d.clients = nil
}

// Active returns the domains that have a virtual machine.
func (d *Daemon) Active() []*Domain {
	return slices.DeleteFunc(slices.Clone(d.domains), func(dom *Domain) bool { return dom.vm == nil })
}

func (d *Daemon) find(match func(*Domain) bool) (*Domain, error) {
	if dom, found := lists.Find(d.domains, match); found {
		return dom, nil
	}
	return nil, failure(libvirt.ErrNoDomain, "Domain not found")
}

// Domain finds a domain by its name.
func (d *Daemon) Domain(name string) (*Domain, error) {
	return d.find(func(dom *Domain) bool { return dom.config.Name == name })
}

// add gives a domain a description, and makes it a transient one if it is new.
func (d *Daemon) add(text string) (*Domain, error) {
	config := new(libvirtxml.Domain)
	if err := config.Unmarshal(text); err != nil {
		return nil, failure(libvirt.ErrXMLError, "XML error: %v", err)
	}
	config.UUID, config.ID = cmp.Or(config.UUID, uuid.New().String()), nil
	dom, err := d.find(func(dom *Domain) bool { return dom.config.Name == config.Name || dom.config.UUID == config.UUID })
	if err != nil {
		dom = &Domain{daemon: d, config: config, job: new(sync.Mutex)}
		d.domains = append(d.domains, dom)
	}
	if dom.config.Name != config.Name || dom.config.UUID != config.UUID {
		return nil, failure(libvirt.ErrOperationFailed, "operation failed: domain '%s' already exists with uuid %s", dom.config.Name, dom.config.UUID)
	}
	dom.config = config
	return dom, nil
}

// Define creates or replaces a definition.
func (d *Daemon) Define(text string) (*Domain, error) {
	dom, err := d.add(text)
	if err != nil {
		return nil, err
	}
	dom.persistent = true
	return dom, dom.writeFiles()
}

// publish sends an event, and reports whether a client listens.
func (d *Daemon) publish(event any) (heard bool) {
	for _, s := range d.subscribers {
		if !s.gone && len(s.events) < eventsMax {
			s.events <- event
			heard = true
		}
	}
	return heard
}

func (dom *Domain) ref() libvirt.Domain {
	if dom == nil {
		return libvirt.Domain{}
	}
	ref := libvirt.Domain{Name: dom.config.Name, UUID: libvirt.UUID(uuid.MustParse(dom.config.UUID)), ID: -1}
	if dom.vm != nil {
		ref.ID = int32(*dom.vm.live.ID)
	}
	return ref
}

func (dom *Domain) undefine() error {
	dom.persistent, dom.Autostart = false, false
	return dom.writeFiles()
}

// writeFiles makes libvirt's files agree with the domain, and forgets a transient one that is off.
func (dom *Domain) writeFiles() error {
	name := dom.config.Name
	files := map[string]string{definitionFolder + name + ".xml": "", liveFolder + name + ".xml": "", liveFolder + name + ".pid": ""}
	if dom.persistent {
		files[definitionFolder+name+".xml"] = format(dom.config)
	}
	if dom.vm != nil && dom.vm.process != nil {
		files[liveFolder+name+".xml"] = "<domstatus>" + format(dom.vm.live) + "</domstatus>"
		files[liveFolder+name+".pid"] = fmt.Sprint(dom.vm.process.ID())
	}
	if dom.vm == nil && !dom.persistent {
		dom.daemon.domains = slices.DeleteFunc(dom.daemon.domains, func(other *Domain) bool { return other == dom })
	}
	var err error
	for file, text := range files {
		if old, _ := os.ReadFile(file); text == "" {
			err = errors.Join(err, vfs.IgnoreMissing(os.Remove(file)))
		} else if string(old) != text {
			err = errors.Join(err, os.WriteFile(file, []byte(text), 0o600))
		}
	}
	return err
}

// hook does what deploy/libvirt/qemu-hook does for a domain that has never lost a label.
func (dom *Domain) hook(vm *VM, operation, step, reason string) error {
	text := format(vm.live)
	if !strings.Contains(text, "urn:tidemark:guest:") {
		return nil
	}
	if dom.daemon.Version < reasonsSince {
		reason = "-"
	}
	if err := dom.daemon.Host.RunHook(text, vm.live.Name, operation, step, reason); err != nil {
		return failure(libvirt.ErrHookScriptFailed, "Hook script execution failed: %v", err)
	}
	return nil
}

// Start starts a domain.
func (dom *Domain) Start() error { return dom.start(false) }

func (dom *Domain) start(paused bool) error {
	dom.job.Lock()
	defer dom.job.Unlock()
	if dom.vm != nil {
		return failure(libvirt.ErrOperationInvalid, "Requested operation is not valid: domain is already running")
	}
	d := dom.daemon
	d.lastID++
	vm := newVM(dom, liveCopy(dom.config, d.lastID))
	dom.vm = vm
	err := dom.hook(vm, "prepare", "begin", "-")
	dom.Deferred = err != nil && strings.Contains(err.Error(), "cannot start yet")
	if err == nil {
		err = errors.Join(vm.launch(d.Host.NewProcess()), dom.writeFiles())
	}
	if err == nil {
		err = dom.hook(vm, "started", "begin", "-")
	}
	if err != nil {
		vm.PowerOff()
		dom.release(vm, "failed")
		return err
	}
	go func() {
		<-vm.ended
		dom.job.Lock()
		defer dom.job.Unlock()
		dom.release(vm, "shutdown")
	}()
	if vm.pause(libvirt.DomainPausedUser, nil); !paused {
		vm.resume()
	}
	if dom.persistent {
		d.Host.Boot(vm)
	}
	return nil
}

// release cleans up after a virtual machine that has ended, unless that has been done. The caller has the job.
func (dom *Domain) release(vm *VM, reason string) {
	if dom.vm != vm {
		return
	}
	dom.vm = nil
	dom.daemon.Host.Logf("%s is off (%s): %v", vm.live.Name, reason, errors.Join(dom.writeFiles(), dom.hook(vm, "release", "end", reason)))
}

// withVM calls do with the job, if the domain has a virtual machine.
func (dom *Domain) withVM(do func(*VM) error) error {
	dom.job.Lock()
	defer dom.job.Unlock()
	if dom.vm == nil {
		return errNotRunning
	}
	return do(dom.vm)
}

// Shutdown asks the guest to shut down, which libvirt refuses for a paused one.
func (dom *Domain) Shutdown() error {
	return dom.withVM(func(vm *VM) error {
		if !vm.Running() {
			return errNotRunning
		}
		vm.asked = true
		return nil
	})
}

// Destroy ends a virtual machine at once.
func (dom *Domain) Destroy() error {
	return dom.withVM(func(vm *VM) error {
		vm.PowerOff()
		dom.release(vm, "destroyed")
		return nil
	})
}

// Suspend pauses a guest.
func (dom *Domain) Suspend() error {
	return dom.withVM(func(vm *VM) error { vm.pause(libvirt.DomainPausedUser, nil); return nil })
}

// Resume lets a paused guest go on.
func (dom *Domain) Resume() error {
	return dom.withVM(func(vm *VM) error { vm.resume(); return nil })
}
