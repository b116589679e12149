package hypervisor

import (
	"context"

	"github.com/digitalocean/go-libvirt"
)

// Save writes a running domain's memory to libvirt's folder and ends its qemu. The next start restores that memory, and
// lets the guest run. If the save fails, libvirt resumes the guest.
func (d *Domain) Save(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainManagedSave(d.ref, uint32(libvirt.DomainSaveRunning)) })
}

// SavedXML returns the description that is saved with the memory, with its passwords. It fails for an incomplete save,
// which a start would discard without an error.
func (d *Domain) SavedXML(ctx context.Context) (string, error) {
	return call(ctx, d.conn, func() (string, error) { return d.conn.rpc.DomainManagedSaveGetXMLDesc(d.ref, libvirt.DomainXMLSecure) })
}

// SetSavedXML replaces the description that is saved with the memory. libvirt refuses changes that the guest could see.
func (d *Domain) SetSavedXML(ctx context.Context, xml string) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainManagedSaveDefineXML(d.ref, optional(xml), 0) })
}

// InTransit reports whether libvirt keeps the domain paused to save, restore or migrate it.
func (d *Domain) InTransit(ctx context.Context) (bool, error) {
	return call(ctx, d.conn, func() (bool, error) {
		state, code, err := d.conn.rpc.DomainGetState(d.ref, 0)
		reason := libvirt.DomainPausedReason(code)
		moving := reason == libvirt.DomainPausedSave || reason == libvirt.DomainPausedStartingUp || reason == libvirt.DomainPausedMigration
		return libvirt.DomainState(state) == libvirt.DomainPaused && moving, err
	})
}

// MemoryBytes returns the size of the domain's memory, including what its balloon has given back.
func (d *Domain) MemoryBytes(ctx context.Context) (uint64, error) {
	return call(ctx, d.conn, func() (uint64, error) {
		_, kib, _, _, _, err := d.conn.rpc.DomainGetInfo(d.ref)
		return kib << 10, err
	})
}

// Space describes a file system, in bytes.
type Space struct {
	Total uint64
	Free  uint64 // includes the blocks that only root may use
}

// Space describes a folder's file system, or returns [fs.ErrNotExist].
func (f Files) Space(ctx context.Context, folder string) (Space, error) {
	return inPool(ctx, f.conn, folder, 0, func(pool libvirt.StoragePool) (Space, error) {
		_, total, _, free, err := f.conn.rpc.StoragePoolGetInfo(pool)
		return Space{Total: total, Free: free}, err
	})
}
