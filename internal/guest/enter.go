package guest

import (
	"cmp"
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

// Enter stores a domain's definition in the guest's record in an existing directory, and sets the record's phase of
// protection. The first call also gives the host a permit, and labels the domain as protected. The phase
// [record.Released] removes the permit and the label again. After a failure, the call may be repeated.
func Enter(ctx context.Context, site Site, host Host, domainName string, name events.DirectoryName, phase record.Phase) error {
	d, err := host.domain(ctx, domainName)
	if err != nil {
		return err
	}
	if d.protected() && !d.belongsTo(name) && d.label().Backup == "" {
		return fault.New(fault.Exists, "domain %s is already protected in %s", d.Name, d.label().Directory)
	}
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	if _, err := dir.checkPrimary(ctx); err != nil {
		return err
	}

	setPhase := func(r *record.Record) { r.Phase = phase }
	if phase != record.Released {
		if err := dir.checkLasting(); err != nil {
			return err
		}
		if err := enroll(ctx, dir, host, d); err != nil {
			return err
		}
		if err := host.Conn.Files().Touch(ctx, markerFile(d.UUID)); err != nil {
			return err
		}
		// The phase is stored even if one of these two steps fails.
		policyErr := host.applyPolicy(ctx, d.handle)
		timelinesErr := dir.noteFirstTimelines(ctx, host, d.domain)
		updateErr := dir.update(ctx, host, d.handle, setPhase)
		return cmp.Or(updateErr, policyErr, timelinesErr)
	}

	if d.protected() {
		if err := dir.update(ctx, host, d.handle, setPhase); err != nil {
			return err
		}
		if err := host.removeLabel(ctx, d.handle); err != nil {
			return err
		}
	}
	return host.forget(ctx, d.UUID)
}

// enroll writes a domain's first record into the directory, and then labels the domain as protected. The order matters,
// because libvirt's hook refuses to start a labelled domain that has no record.
func enroll(ctx context.Context, dir directory, host Host, d defined) error {
	d.Metadata.Label = d.notedLabel(Label{Directory: dir.name.String(), Gateway: host.gateway(d.label()), UUID: d.UUID})
	err := api.ImageCreate.Do(ctx, dir, api.ImageCreateRequest{Image: record.ImageName, Size: record.ImageBytes})
	if fault.Ignore(fault.Exists, err) != nil {
		return err
	}
	if err := dir.locked(ctx, func(image record.Device) error { return storeFirst(ctx, dir, image, host, d) }); err != nil {
		return err
	}
	return setLabel(ctx, d.handle, d.Metadata.Label)
}

// storeFirst writes a guest's first record into image, which the caller has locked, and gives the host the first
// permit. If the directory already has a guest that is not released, it writes nothing. It then succeeds only if that
// guest is this domain and the host has its permit.
func storeFirst(ctx context.Context, dir directory, image record.Device, host Host, d defined) error {
	old, err := record.Read(ctx, image)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	taken := err == nil && old.Phase != record.Released // the directory has a guest already
	p, err := host.permits(ctx, d.UUID)
	switch {
	case err != nil:
		return err
	case taken && old.UUID == d.UUID && !p.holds(old.Permit):
		return notPermitted(d.domain, old)
	case taken:
		return checkIdentity(d.domain, old)
	}

	hostname, err := host.Conn.Hostname(ctx)
	if err != nil {
		return err
	}
	first := record.Record{Phase: record.Protecting}
	if first.Permit, err = p.issue(ctx, old, hostname); err != nil {
		return err
	}
	if err := p.addBase(ctx, first.Permit, first.Firmware); err != nil {
		return err
	}
	next, err := capture(ctx, dir, p, d, first)
	if err != nil {
		return err
	}
	return p.store(ctx, image, first, next)
}
