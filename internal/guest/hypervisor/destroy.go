package hypervisor

import "context"

// DestroyHung cuts the power of a guest whose disks do not answer, when many such guests are ended at once. libvirt
// gives each qemu 10 s to end, and serves only five calls of a connection at a time. So that the guests need not wait
// for each other, it opens a separate connection. If that fails, it uses the shared connection.
func (d *Domain) DestroyHung(ctx context.Context) error {
	own, err := d.conn.timeouts.Connect(ctx, d.conn.uri.String())
	if err != nil {
		return d.Destroy(ctx)
	}
	defer own.Close()
	overOwn := &Domain{conn: own, ref: d.ref}
	return overOwn.Destroy(ctx)
}
