package hypervisor

import (
	"context"

	"github.com/digitalocean/go-libvirt"
)

// StartPaused starts a defined domain, and leaves its CPUs stopped.
func (d *Domain) StartPaused(ctx context.Context) error {
	_, err := d.conn.domain(ctx, func() (libvirt.Domain, error) { return d.conn.rpc.DomainCreateWithFlags(d.ref, uint32(StartPaused)) })
	return err
}

// RemoveManagedSave discards the domain's saved memory.
func (d *Domain) RemoveManagedSave(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainManagedSaveRemove(d.ref, 0) })
}

// HasJob reports whether a running domain is being migrated, saved or dumped.
func (d *Domain) HasJob(ctx context.Context) (bool, error) {
	return d.is(ctx, func(ref libvirt.Domain) (int32, error) {
		kind, _, err := d.conn.rpc.DomainGetJobStats(ref, 0)
		return kind, err
	})
}
