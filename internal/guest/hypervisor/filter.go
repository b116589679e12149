package hypervisor

import (
	"context"
	"encoding/xml"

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

// FiltersIn returns the names of the filters that a filter includes.
func (c *Conn) FiltersIn(ctx context.Context, f Filter) (names []string, _ error) {
	text, err := call(ctx, c, func() (string, error) {
		return c.rpc.NwfilterGetXMLDesc(libvirt.Nwfilter{Name: f.Name, UUID: libvirt.UUID(f.UUID)}, 0)
	})
	if err != nil {
		return nil, err
	}
	var parsed struct {
		Included []struct {
			Name string `xml:"filter,attr"`
		} `xml:"filterref"`
	}
	err = xml.Unmarshal([]byte(text), &parsed)
	for _, included := range parsed.Included {
		names = append(names, included.Name)
	}
	return names, err
}

// DefineFilter creates or replaces a network filter.
func (c *Conn) DefineFilter(ctx context.Context, text string) error {
	return c.do(ctx, func() error {
		_, err := c.rpc.NwfilterDefineXML(text)
		return err
	})
}

// UndefineFilter removes a network filter. It fails while a running domain uses it.
func (c *Conn) UndefineFilter(ctx context.Context, f Filter) error {
	return c.do(ctx, func() error {
		return c.rpc.NwfilterUndefine(libvirt.Nwfilter{Name: f.Name, UUID: libvirt.UUID(f.UUID)})
	})
}
