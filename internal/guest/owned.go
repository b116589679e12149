package guest

import (
	"context"
	"errors"

	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// owned is a protected guest at the host that may run it, for a command that changes its disks.
type owned struct {
	defined
	host     Host
	dir      directory
	permits  *permits
	warnings []prose.Text
}

// own finds a protected domain and the primary of its directory.
func (h Host) own(ctx context.Context, site Site, name string) (*owned, error) {
	d, err := h.domain(ctx, name)
	switch {
	case errors.Is(err, hypervisor.ErrNotFound):
		return nil, errNoDomain(h, name)
	case err != nil:
		return nil, err
	case !d.lasting():
		return nil, fault.New(fault.NotFound, "domain %s is not protected: `guest protect` moves it into a directory", d.Name)
	}
	g := &owned{defined: d, host: h}
	if g.dir.name, err = admin.ParseDirectory(d.label().Directory); err != nil {
		return nil, err
	}
	if g.dir, err = site.find(ctx, g.dir.name); err != nil {
		return nil, err
	}
	if g.permits, err = h.permits(ctx, d.UUID); err != nil {
		return nil, err
	}
	return g, g.dir.checkAdmitsGuests(ctx)
}

// checkPermit returns the guest's record, and fails unless the guest is fully protected, and this host's alone.
func (g *owned) checkPermit(ctx context.Context) (record.Record, error) {
	r, err := g.dir.read(ctx)
	switch {
	case err != nil:
		return r, err
	case !g.permits.holds(r.Permit) || r.Incoming.Token != "":
		return r, notPermitted(g.domain, r)
	case r.Phase != record.Protected:
		return r, fault.New(fault.Busy, "%s is %s: finish `guest protect` or `guest release` first", g.Name, r.Phase)
	}
	return r, checkIdentity(g.domain, r)
}

func (g *owned) warn(format string, args ...any) {
	g.warnings = append(g.warnings, prose.Sprintf(format, args...))
}

// store updates the guest's record.
func (g *owned) store(ctx context.Context) error {
	return g.dir.update(ctx, g.host, g.handle, func(*record.Record) {})
}
