package hypervisor

import "context"

// DestroyHung is [Domain.Destroy] for one of many guests whose disks do not answer. libvirt gives each qemu 10 s to end,
// and serves only five calls of a connection at a time, so this uses a connection of its own if it gets one.
func (d *Domain) DestroyHung(ctx context.Context) error {
	own, err := d.conn.timeouts.Connect(ctx, d.conn.uri.String())
	if err != nil {
		return d.Destroy(ctx)
	}
	defer own.Close()
	overOwn := &Domain{conn: own, ref: d.ref}
	return overOwn.Destroy(ctx)
}
