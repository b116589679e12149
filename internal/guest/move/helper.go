package move

import (
	"context"
	"errors"
	"fmt"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/stableid"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

const (
	// probePrefix begins the name of a domain that exists only to see whether it can start.
	probePrefix     = "tidemark-probe-"
	helperTarget    = "vda"
	helperMemoryMiB = 32
)

func barePrefixes() []string { return []string{guest.MoveHelperPrefix, probePrefix} }

// bareUUID returns the UUID of one of the temporary domains that a move starts for this guest. prefix says which: the
// helper that copies a stopped guest's disk, or the probe that tests the host. The UUID is the same in every command,
// so that a command finds the files that an earlier command has left.
func (m *mover) bareUUID(prefix string) string {
	return stableid.OfURL(guest.Namespace + prefix + m.domain.UUID())
}

// startBare starts a paused, temporary domain that has the guest's emulator and security labels, but no hardware
// besides the given disks. Its name begins with prefix. A label that is not zero marks it as protected. libvirt
// destroys the domain when the connection ends.
func (m *mover) startBare(ctx context.Context, prefix string, label guest.Label, disks ...disk) (*hypervisor.Domain, error) {
	like, err := m.domain.Describe(ctx, hypervisor.Inactive)
	if err != nil {
		return nil, err
	}
	bare := libvirtxml.Domain{
		Type: like.Type, Name: prefix + like.UUID, UUID: m.bareUUID(prefix), SecLabel: like.SecLabel,
		Memory: &libvirtxml.DomainMemory{Value: helperMemoryMiB, Unit: "MiB"},
		OS:     &libvirtxml.DomainOS{Type: like.OS.Type},
		Devices: &libvirtxml.DomainDeviceList{
			Emulator: like.Devices.Emulator, Disks: disks,
			Controllers: []libvirtxml.DomainController{{Type: "usb", Model: "none"}},
			MemBalloon:  &libvirtxml.DomainMemBalloon{Model: "none"},
		},
	}
	if like.Type == "kvm" { // on Arm, KVM cannot provide qemu's default CPU
		bare.CPU = &libvirtxml.DomainCPU{Mode: "host-passthrough"}
	}
	if label.UUID != "" {
		bare.Metadata = &libvirtxml.DomainMetadata{XML: label.XML()}
	}
	text, err := bare.Marshal()
	if err != nil {
		return nil, err
	}
	started, err := m.Host.Conn.Create(ctx, text, hypervisor.StartPaused|hypervisor.AutoDestroy)
	return started, m.explainAccess(ctx, err)
}

func bareDisk() disk {
	return disk{Device: "disk", Target: &libvirtxml.DomainDiskTarget{Dev: helperTarget, Bus: "virtio"}}
}

// startHelper starts a paused, temporary domain whose qemu will copy the disk of a stopped guest. It opens the disk as
// the guest would, so that qemu's locks keep other writers out.
func (m *mover) startHelper(ctx context.Context, of disk) (_ *hypervisor.Domain, err error) {
	d := bareDisk()
	d.Source = of.Source
	d.BackingStore = of.BackingStore
	d.Auth = of.Auth
	d.ReadOnly = of.ReadOnly
	d.Driver = &libvirtxml.DomainDiskDriver{
		Name: "qemu", Type: of.Driver.Type, Cache: of.Driver.Cache, Discard: "unmap", DetectZeros: "unmap",
	}
	if d.Driver.Cache == "unsafe" { // qemu would not flush the copy
		d.Driver.Cache = ""
	}
	if image, attachment := imageOf(of, m.Host.Gateway); attachment == Device { // a stopped guest's devices are not mapped
		overNBD := definition.Source{Export: image.String(), Socket: m.Host.Gateway}
		if d, err = overNBD.Attach(d); err != nil {
			return nil, err
		}
	}
	return m.startBare(ctx, guest.MoveHelperPrefix, guest.Label{}, d)
}

// stopHelper destroys any temporary domain that a move has started for this guest, to copy a disk or to test the host.
// libvirt normally destroys them when their connection ends, but a restarted libvirtd has forgotten to.
func (m *mover) stopHelper(ctx context.Context) error {
	for _, prefix := range barePrefixes() {
		d, err := m.Host.Conn.Domain(ctx, prefix+m.domain.UUID())
		if err == nil {
			err = d.Destroy(ctx)
		}
		if err != nil && !errors.Is(err, hypervisor.ErrNotFound) {
			return err
		}
	}
	return nil
}

// removeHelperFiles removes the logs and AppArmor profiles of the guest's helper and probe.
func (m *mover) removeHelperFiles(ctx context.Context) {
	for _, prefix := range barePrefixes() {
		name := prefix + m.domain.UUID()
		if err := m.Host.RemoveTraces(ctx, name, m.bareUUID(prefix)); err != nil {
			m.warnf("the log of the temporary domain %s may remain: %v", name, err)
		}
	}
}

// checkHook fails unless libvirt calls Tidemark's hook. It tries to start a temporary domain that is labelled as
// protected but has no permit, which the hook must refuse. Looking for the hook's file would prove nothing, because
// libvirt's daemon looks for hooks only when it starts.
func (m *mover) checkHook(ctx context.Context) error {
	label := guest.Label{Directory: "probe/of-the-hook", Gateway: m.Host.Gateway, UUID: m.bareUUID(probePrefix)}
	probe, err := m.startBare(ctx, probePrefix, label)
	switch {
	case err == nil:
		refusal := fault.New(fault.NotReady, "libvirt does not call Tidemark's hook, which keeps a guest from running at two hosts: "+
			"install /etc/libvirt/hooks/qemu.d/tidemark if it is missing, and restart libvirtd or virtqemud, which leaves guests running")
		return errors.Join(refusal, probe.Destroy(ctx))
	case !label.RefusedByHook(err):
		return fmt.Errorf("try Tidemark's hook: %w", err)
	}
	return nil
}

// checkExport fails unless a qemu at the guest's host can open an NBD export of the gateway. It tries that with a
// temporary domain.
func (m *mover) checkExport(ctx context.Context, export string) error {
	d := bareDisk()
	d.ReadOnly = new(libvirtxml.DomainDiskReadOnly)
	d, err := definition.Source{Export: export, Socket: m.Host.Gateway}.Attach(d)
	if err != nil {
		return err
	}
	probe, err := m.startBare(ctx, probePrefix, guest.Label{}, d)
	if err != nil {
		return fmt.Errorf("qemu needs a gateway at %s that serves this site: %w", m.Host.Gateway, err)
	}
	return probe.Destroy(ctx)
}
