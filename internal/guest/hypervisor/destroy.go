package hypervisor

import "context"

// DestroyHung cuts the power of a guest whose disks do not answer. It is meant for ending many such guests at once.
// libvirt gives each qemu 10 s to end, and serves only five calls of a connection at a time. So DestroyHung opens a
// separate connection, and the guests need not wait for each other. If that fails, it uses the shared connection.
func (d *Domain) DestroyHung(ctx context.Context) error {
	own, err := d.conn.timeouts.Connect(ctx, d.conn.uri.String())
	if err != nil {
		return d.Destroy(ctx)
	}
	defer own.Close()
	overOwn := &Domain{conn: own, ref: d.ref}
	return overOwn.Destroy(ctx)
}
