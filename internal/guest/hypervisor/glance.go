package hypervisor

import (
	"context"

	"github.com/digitalocean/go-libvirt"
)

// Run identifies the qemu process that the domain had when it was found: it is libvirt's id, or -1 without a process.
// A daemon that starts while no domain runs gives out the same ids again.
func (d *Domain) Run() int32 { return d.ref.ID }

// PausedUUIDs returns the UUIDs of the paused domains. It takes one call, which libvirt answers without asking any qemu
// process.
func (c *Conn) PausedUUIDs(ctx context.Context) ([]string, error) {
	return call(ctx, c, func() (all []string, _ error) {
		refs, _, err := c.rpc.ConnectListAllDomains(1, libvirt.ConnectListDomainsPaused)
		for _, ref := range refs {
			all = append(all, (&Domain{c, ref}).UUID())
		}
		return all, err
	})
}
