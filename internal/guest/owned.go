package guest

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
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

// DirectoryOf returns the directory of the protected domain with a name. It returns any other name unchanged.
func (h Host) DirectoryOf(ctx context.Context, name string) string {
	if d, err := h.domain(ctx, name); err == nil && d.lasting() {
		return d.label().Directory
	}
	return name
}

// domainOf returns the domain whose directory has a name. It returns any other name unchanged.
func (h Host) domainOf(ctx context.Context, name string) string {
	if directory, err := admin.ParseDirectory(name); err == nil && strings.Contains(name, "/") {
		all, _ := h.domains(ctx) // the search for the domain reports a failure
		if d, found := lists.Find(all, func(d defined) bool { return d.belongsTo(directory) }); found {
			return d.Name
		}
	}
	return name
}

// checkNotReplica sends the user of a replica to the guest's host, and not to a fail-over.
func (d directory) checkNotReplica(ctx context.Context) error {
	if d.Role == events.Master {
		return nil
	}
	r, err := d.read(ctx)
	if err != nil || r.Permit.Host == "" {
		return fault.New(fault.NotPrimary, "%s is a replica at this site: run the command at a host of its primary's site", d.name)
	}
	return fault.New(fault.NotPrimary, "%s is a replica at this site: run the command at the guest's host %s, with its primary's site", d.name, r.Permit.Host)
}

// own finds a protected domain, by its name or its directory's, and the primary of that directory.
func (h Host) own(ctx context.Context, site Site, name string) (*owned, error) {
	d, err := h.domain(ctx, h.domainOf(ctx, name))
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
	return g, cmp.Or(g.dir.checkNotReplica(ctx), g.dir.checkAdmitsGuests(ctx))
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
