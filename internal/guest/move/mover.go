package move

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"net"
	"path"
	"runtime"
	"syscall"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// Progress shows how far the copies are.
type Progress interface {
	Begin(stage string)
	Update(done, total uint64)
}

// Options are what [Protect] and [Release] share.
type Options struct {
	Site      guest.Site
	Host      guest.Host
	Domain    string
	Bandwidth uint64 // bytes per second; zero: no limit
	// IgnoreSize skips the estimate of the space, which is too high for a disk that is full of zeroes.
	IgnoreSize bool
	Progress   Progress
}

// Result says what a command has done, also if it has failed.
type Result struct {
	Domain    string        `json:"domain"`
	Directory string        `json:"directory"` // empty if a release finds the domain unprotected
	Moved     []Moved       `json:"moved"`
	Skipped   []record.Skip `json:"skipped_disks,omitempty"`
	Warnings  []prose.Text  `json:"warnings,omitempty"`
}

// Moved is a disk that has moved. Its old place keeps the data that it had then.
type Moved struct {
	Target string `json:"target"`
	From   string `json:"from"`
	To     string `json:"to"`
}

// destination is where disks move to.
type destination interface {
	// String is the directory or folder.
	fmt.Stringer
	// choose returns an unused name for a disk's copy, and the disk as it will be there.
	choose(ctx context.Context, d disk, running bool) (string, disk, error)
	// create prepares the copy, and reports whether it exists now.
	create(ctx context.Context, i *intent, size uint64) (bool, error)
	// room returns how many more bytes may be written.
	room(ctx context.Context) (uint64, error)
	// announce updates the guest's record for a move that reaches a stage.
	announce(ctx context.Context, s stage) error
}

// mover is one command on one domain.
type mover struct {
	Options
	domain *hypervisor.Domain
	label  guest.Label // zero if the domain had none
	result Result
}

// run looks up the domain whose disks are to move, and calls f with a mover for it. On Linux, a lock keeps other
// commands of this machine from moving the same domain's disks meanwhile. The result says what f has done, even if f
// fails.
func (o Options) run(ctx context.Context, f func(*mover) error) (Result, error) {
	domain, err := o.Host.Conn.Domain(ctx, o.Domain)
	if errors.Is(err, hypervisor.ErrNotFound) {
		return Result{}, fault.New(fault.NotFound, "%s has no domain %q: `virsh list --all` shows the names", o.Host.Conn.URI(), o.Domain)
	} else if err != nil {
		return Result{}, err
	}

	if runtime.GOOS == "linux" { // an abstract socket is a lock that needs no folder, and ends with its process
		lock, err := new(net.ListenConfig).Listen(ctx, "unix", "@"+guest.MoveHelperPrefix+domain.UUID())
		if errors.Is(err, syscall.EADDRINUSE) {
			return Result{}, fault.New(fault.Busy, "another command is moving the disks of %s", o.Domain)
		} else if err != nil {
			return Result{}, err
		}
		defer func() { _ = lock.Close() }() // it has no data
	}

	m := &mover{Options: o, domain: domain, result: Result{Domain: domain.Name(), Moved: []Moved{}}}
	text, err := domain.XML(ctx, hypervisor.Inactive)
	if err != nil {
		return Result{}, err
	}
	if label, protected := guest.LabelOf(text); protected {
		m.label = label
	}
	m.Host.Gateway = cmp.Or(o.Host.Gateway, m.label.Gateway, device.GatewayDefault)

	switch {
	case m.label.Drill:
		err = fault.New(fault.Usage, "%s belongs to a drill", o.Domain)
	case m.label.Gateway != "" && m.label.Gateway != m.Host.Gateway:
		err = fault.New(fault.Usage, "%s uses the gateway at %s: leave out --gateway", o.Domain, m.label.Gateway)
	default:
		err = f(m)
	}
	if err == nil { // after a failure the helper's logs stay, because they may say why
		m.removeHelperFiles(ctx)
	}
	return m.result, err
}

func (m *mover) warnf(format string, args ...any) {
	m.result.Warnings = append(m.result.Warnings, prose.Sprintf(format, args...))
}

// look asks libvirt for the domain's state, its live description, and its definition for the next start.
func (m *mover) look(ctx context.Context) (v view, err error) {
	if v.state, err = m.domain.State(ctx); err != nil {
		return v, err
	}
	if v.live, err = m.domain.Describe(ctx, hypervisor.Live); err != nil {
		return v, err
	}
	if v.text, err = m.domain.XML(ctx, hypervisor.Inactive|hypervisor.Secure); err != nil {
		return v, err
	}
	v.next = new(libvirtxml.Domain)
	return v, v.next.Unmarshal(v.text)
}

// save stores i, the note of a disk's unfinished move, in the domain's metadata. That makes libvirt write and sync the
// file of the whole definition.
func (m *mover) save(ctx context.Context, i *intent) error {
	text, err := xml.Marshal(i)
	if err != nil {
		return err
	}
	return m.domain.SetMetadata(ctx, intentNamespace, "tidemark-move", string(text))
}

// saveDurably stores the note of a disk's unfinished move so that it survives a power cut. libvirt renames a new
// definition into place without syncing the folder, so a power cut can undo the last change. Saving a second time makes
// the first rename durable.
func (m *mover) saveDurably(ctx context.Context, i *intent) error {
	if err := m.save(ctx, i); err != nil {
		return err
	}
	return m.save(ctx, i)
}

// forget saves the definition without an intent.
func (m *mover) forget(ctx context.Context) error {
	return m.domain.SetMetadata(ctx, intentNamespace, "", "")
}

// define changes the domain's definition, so that the disk with the same target as the given disk gets that disk's
// source and driver.
func (m *mover) define(ctx context.Context, on disk) error {
	v, err := m.look(ctx)
	if err != nil {
		return err
	}
	d := diskOf(v.next, on.Target.Dev)
	if d.Target == nil { // it was detached meanwhile
		return nil
	}
	d.Source = on.Source
	d.Driver = on.Driver
	d.BackingStore = nil
	d.Auth = nil
	text, err := withDisk(v.text, d)
	if err != nil {
		return err
	}
	_, err = m.Host.Conn.Define(ctx, text)
	return err
}

// recoverEarlier completes or undoes the move of a disk that a killed command has left unfinished, and returns the
// domain's state afterwards. If qemu is still copying that disk to this command's destination, the job is left running,
// so that the caller can continue it.
func (m *mover) recoverEarlier(ctx context.Context, to destination) (view, error) {
	if err := m.stopHelper(ctx); err != nil {
		return view{}, err
	}
	v, err := m.look(ctx)
	if err != nil {
		return v, err
	}
	i, found, err := v.intent()
	if !found {
		return v, err
	}
	// i.Resume means that the killed command may have paused the guest. Such a move is always settled, so that the
	// guest can run again.
	stillCopying := i.Stage == copying && !i.Resume && i.hasJob(v)
	if stillCopying && path.Dir(i.Copy) == to.String() {
		return v, nil
	}
	if _, err := m.settle(ctx, i); err != nil {
		return v, err
	}
	return m.look(ctx)
}

// checkDomain refuses a domain with state that would bring back its old disks.
func (m *mover) checkDomain(ctx context.Context) error {
	persistent, persistentErr := m.domain.Persistent(ctx)
	saved, savedErr := m.domain.HasManagedSave(ctx)
	snapshots, snapshotsErr := m.domain.Snapshots(ctx)
	checkpoints, checkpointsErr := m.domain.Checkpoints(ctx)
	if err := cmp.Or(persistentErr, savedErr, snapshotsErr, checkpointsErr); err != nil {
		return err
	}

	virsh := func(command string) string { return prose.Words("virsh", command, m.Domain) }
	switch {
	case !persistent:
		return fault.New(fault.Busy, "%s is transient: first give the output of `%s` to `virsh define`", m.Domain, virsh("dumpxml"))
	case saved:
		return fault.New(fault.Busy, "%s has saved memory, which names its present disks: first run `%s`", m.Domain, virsh("start"))
	case snapshots > 0:
		return fault.New(fault.Busy, "libvirt has snapshots of %s, and a revert would bring back the old disks: see `%s`, and delete them first",
			m.Domain, virsh("snapshot-list"))
	case checkpoints > 0:
		return fault.New(fault.Busy, "libvirt has checkpoints of %s, which only its present disks can hold: see `%s`, and delete them first",
			m.Domain, virsh("checkpoint-list"))
	}
	return nil
}

// checkRoom fails if the destination lacks the room for the space that the disks take now, unless the operator has
// chosen to ignore that. It warns if there is too little room for the disks to grow to their full size.
func (m *mover) checkRoom(ctx context.Context, to destination, need hypervisor.DiskSize) error {
	switch room, err := to.room(ctx); {
	case err != nil:
		return err
	case need.Allocated > room && !m.IgnoreSize:
		return fault.New(fault.NoSpace, "the disks of %s take %s, and %s has room for %s: make room, or add --ignore-size if they are mostly zeroes",
			m.Domain, quantity.Size(need.Allocated), to, quantity.Size(room))
	case need.Capacity > room:
		m.warnf("the disks can grow to %s, and %s had room for %s", quantity.Size(need.Capacity), to, quantity.Size(room))
	}
	return nil
}
