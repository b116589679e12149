package hypervisor

import (
	"context"
	"encoding/xml"
	"uuid"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/lists"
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

// FilterIncludes returns the names of the host's network filters, each with those of the filters that it includes.
func (c *Conn) FilterIncludes(ctx context.Context) (map[string][]string, error) {
	filters, err := c.Filters(ctx)
	includes := map[string][]string{}
	for _, f := range filters {
		text, err := call(ctx, c, func() (string, error) {
			return c.rpc.NwfilterGetXMLDesc(libvirt.Nwfilter{Name: f.Name, UUID: libvirt.UUID(f.UUID)}, 0)
		})
		if hasCode(err, libvirt.ErrNoNwfilter) { // it was removed meanwhile
			continue
		} else if err != nil {
			return nil, err
		}
		var parsed struct {
			Included []libvirtxml.NWFilterRef `xml:"filterref"`
		}
		if err := xml.Unmarshal([]byte(text), &parsed); err != nil {
			return nil, err
		}
		includes[f.Name] = lists.Map(parsed.Included, func(r libvirtxml.NWFilterRef) string { return r.Filter })
	}
	return includes, err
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
