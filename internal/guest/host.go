package guest

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/device"
	"tidemark/internal/guest/hypervisor"
)

// Host is a hypervisor.
type Host struct {
	Conn *hypervisor.Conn
	// Gateway is the NBD socket of its gateway, as a path there. Empty: the one that a domain has, or else the default.
	Gateway string
}

// gateway returns the socket for a guest at this host. had is the guest's earlier label, or zero.
func (h Host) gateway(had Label) string {
	if had.Backup != "" {
		had.Gateway = "" // that socket is no gateway's
	}
	return cmp.Or(h.Gateway, had.Gateway, device.GatewayDefault)
}

func (h Host) permits(ctx context.Context, uuid string) (*permits, error) {
	return loadPermits(ctx, h.Conn.Files(), uuid)
}

// dropPermits removes the host's permits for a guest, together with the files that note the origin of its firmware
// state and other facts about it.
func (h Host) dropPermits(ctx context.Context, uuid string) error {
	p, err := h.permits(ctx, uuid)
	if err != nil {
		return err
	}
	err = p.drop(ctx, func(string) bool { return true })
	for _, note := range p.notes {
		err = errors.Join(err, p.dropNote(ctx, note))
	}
	return err
}

// defined is a domain of a host, with the definition for its next start.
type defined struct {
	domain
	handle *hypervisor.Domain
	state  hypervisor.State
}

func describe(ctx context.Context, handle *hypervisor.Domain, view hypervisor.View) (domain, error) {
	text, err := handle.XML(ctx, view)
	if err != nil {
		return domain{}, err
	}
	return parseDomain(text)
}

// inspect asks libvirt for a domain's state, and for the definition that its next start would use.
func inspect(ctx context.Context, handle *hypervisor.Domain) (d defined, err error) {
	d.handle = handle
	if d.domain, err = describe(ctx, handle, hypervisor.Inactive); err != nil {
		return d, err
	}
	d.state, err = handle.State(ctx)
	return d, err
}

func (h Host) domain(ctx context.Context, name string) (defined, error) {
	handle, err := h.Conn.Domain(ctx, name)
	if err != nil {
		return defined{}, err
	}
	return inspect(ctx, handle)
}

// domains returns the host's domains, without those that vanish while it reads them.
func (h Host) domains(ctx context.Context) (all []defined, _ error) {
	handles, err := h.Conn.Domains(ctx)
	for _, handle := range handles {
		switch d, err := inspect(ctx, handle); {
		case err == nil:
			all = append(all, d)
		case !errors.Is(err, hypervisor.ErrNotFound):
			return nil, err
		}
	}
	return all, err
}

func (d domain) belongsTo(name events.DirectoryName) bool {
	return d.protected() && d.label().Directory == name.String()
}
