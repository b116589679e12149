package hypervisor

import (
	"context"

	"github.com/digitalocean/go-libvirt"
	"github.com/google/uuid"
)

// Filter is one of libvirt's network filters.
type Filter struct {
	Name string
	UUID uuid.UUID
}

// Filters lists the host's network filters. A host without their driver has none.
func (c *Conn) Filters(ctx context.Context) ([]Filter, error) {
	return call(ctx, c, func() ([]Filter, error) {
		refs, _, err := c.rpc.ConnectListAllNwfilters(1, 0)
		if hasCode(err, libvirt.ErrNoSupport) {
			return nil, nil
		}
		filters := make([]Filter, len(refs))
		for i, ref := range refs {
			filters[i] = Filter{ref.Name, uuid.UUID(ref.UUID)}
		}
		return filters, err
	})
}

// DefineFilter creates or replaces a network filter.
func (c *Conn) DefineFilter(ctx context.Context, xml string) error {
	return c.do(ctx, func() error {
		_, err := c.rpc.NwfilterDefineXML(xml)
		return err
	})
}

// UndefineFilter removes a network filter. It fails while a running domain uses it.
func (c *Conn) UndefineFilter(ctx context.Context, f Filter) error {
	return c.do(ctx, func() error {
		return c.rpc.NwfilterUndefine(libvirt.Nwfilter{Name: f.Name, UUID: libvirt.UUID(f.UUID)})
	})
}
