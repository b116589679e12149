package guest

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// byUUID returns the host's domain with a UUID. If the host has none, the result has no handle, and there is no error.
func (h Host) byUUID(ctx context.Context, uuid string) (d defined, _ error) {
	handle, err := h.Conn.DomainByUUID(ctx, uuid)
	if err == nil {
		d, err = inspect(ctx, handle)
	}
	if errors.Is(err, hypervisor.ErrNotFound) {
		return defined{}, nil
	}
	return d, err
}

// departure returns how a guest has left protection, although the host still has its permit: its domain was undefined
// (d is then zero), or was redefined without Tidemark's label. It returns "" if the domain is still protected.
func (d domain) departure() api.Departure {
	switch {
	case d.UUID == "":
		return api.Undefined
	case !d.protected():
		return api.Redefined
	}
	return ""
}

// DepartureAdvice says what to do about a guest that has left protection.
func DepartureAdvice(domain, directory string, how api.Departure) prose.Text {
	return prose.Sprintf("%s was %s, and is no longer protected: at its host, `%s` puts it back on its disks, and `%s` gives them up",
		domain, how, hints.Command("guest", "start", directory), hints.Command("guest", "retire", directory))
}

// syncDeparted tells the site about guests that have left protection: the host has a permit for them, but no domain
// with Tidemark's label. names are the files in the host's [permitFolder]. Without a label, only a guest's record says
// which directory the guest had, so all guests of the site are listed. The result has a failure for each such guest.
func syncDeparted(ctx context.Context, site Site, host Host, names []string, domains []defined) (all []Synced) {
	held := latestPermits(names)
	for _, d := range domains {
		if d.protected() {
			delete(held, d.UUID)
		}
	}
	if len(held) == 0 {
		return nil
	}
	guests, err := site.List(ctx)
	if err != nil {
		text := prose.Sprintf("look for the guests that this host no longer has: %s", err)
		return []Synced{{Domain: "-", Directory: "-", Outcome: Failed, Error: text}}
	}
	for _, g := range guests {
		if held[g.UUID].Epoch == 0 { // this host has no permit for it, or still has its label
			continue
		}
		if err := noteDeparture(ctx, site, host, g.name); err != nil {
			all = append(all, Synced{Domain: g.Name, Directory: g.Directory, Outcome: Failed, Error: prose.Of(err)})
		}
	}
	return all
}

// noteDeparture checks whether a directory's guest has left protection at this host: the host has the valid permit, but
// the domain is gone or has lost Tidemark's label. If so, it tells the site and returns an error with advice for the
// operator. It writes nothing to a primary that may have been replaced, and returns nil at a replica.
func noteDeparture(ctx context.Context, site Site, host Host, name events.DirectoryName) error {
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	r, err := dir.read(ctx)
	// A record that names another directory was cloned from there, so this directory has no guest of its own.
	if err != nil || r.Directory != name.String() {
		return err
	}
	p, err := host.permits(ctx, r.UUID)
	if err != nil {
		return err
	}
	d, err := host.byUUID(ctx, r.UUID)
	if err != nil {
		return err
	}

	// r.Incoming is set during a live migration. A missing domain may then just have moved to the other host.
	permittedHere := p.holds(r.Permit) && r.Incoming.Token == ""
	switch {
	case d.protected(), !permittedHere, r.Phase == record.Protecting: // the guest has not left at this host
		return nil
	case r.Phase == record.Released: // the release was interrupted at its last step
		return host.forget(ctx, r.UUID)
	}

	replaceable, err := dir.checkPrimary(ctx)
	if err == nil && !replaceable {
		err = dir.noteGuest(ctx, r, d.departure())
	}
	if err != nil {
		return fault.Ignore(fault.NotPrimary, err)
	}
	return prose.Errorf("%s", DepartureAdvice(r.Name, name.String(), d.departure()))
}

// redefined returns the guest's domain among the host's domains, if that domain was redefined without Tidemark's label
// while the host has the guest's permit. The permit proves that the record belongs to this domain, so the start may
// replace its definition. In any other case the result is zero. It fails if the domain is running without protection.
func (s *starter) redefined(ctx context.Context, domains []defined) (defined, error) {
	i := slices.IndexFunc(domains, func(d defined) bool { return d.UUID == s.result.UUID && !d.protected() })
	if i < 0 {
		return defined{}, nil
	}
	if s.hasOwnDisks() || s.stored.Directory != s.dir.name.String() {
		return defined{}, nil
	}
	d := domains[i]
	if p, err := s.host.permits(ctx, d.UUID); err != nil || !p.holds(s.stored.Permit) {
		return defined{}, err
	}
	live, err := describe(ctx, d.handle, hypervisor.Live)
	if err == nil && d.state.Active() && !live.belongsTo(s.dir.name) {
		return defined{}, fault.New(fault.Busy, "%s runs without protection, and %s may lack what it has written since: shut it down first, or keep it as it is with `%s`",
			d.Name, s.dir.name, hints.Command("guest", "retire", s.dir.Name))
	}
	s.warn("%s was redefined, and gets its stored definition and the disks of %s again", d.Name, s.dir.name)
	return d, err
}

// Retire ends the protection of a guest whose domain no longer uses the disks in its directory. The images stay.
// Without force, only the host with the permit may retire the guest. Once the record is marked as released, Retire may
// be run at any host, and removes the files that this host keeps about the guest.
func Retire(ctx context.Context, site Site, host Host, name events.DirectoryName, force bool) error {
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	r, err := dir.read(ctx)
	if err != nil {
		return err
	}
	if r.Directory != name.String() {
		return fault.New(fault.NotFound, "%s is a copy of %s, and has no guest of its own", name, r.Directory)
	}

	d, err := host.byUUID(ctx, r.UUID)
	if err != nil {
		return err
	}
	live, err := d.running(ctx)
	if err != nil {
		return err
	}
	if d.belongsTo(name) {
		disks := slices.Concat(d.disks(d.label()), live.disks(d.label()))
		if slices.ContainsFunc(disks, hasImage) {
			return fault.New(fault.Busy, "%s still uses %s: shut it down and run `%s`, or move it to files with `guest release`",
				d.Name, name, prose.Words("virsh", "undefine", "--nvram", d.Name))
		}
		if err := CheckOverlays(ctx, d.handle); err != nil {
			return err
		}
	}

	if _, err := dir.checkPrimary(ctx); err == nil {
		if err := dir.locked(ctx, func(image record.Device) error { return dir.retire(ctx, image, host, force) }); err != nil {
			return err
		}
	} else if r.Phase != record.Released { // a record that is released already needs no primary
		return err
	}

	if d.belongsTo(name) {
		if err := host.removeLabel(ctx, d.handle); err != nil {
			return err
		}
	} else if d.protected() { // the marker and the permits are those of another directory
		return nil
	}
	return host.forget(ctx, r.UUID)
}

// removeLabel removes the label that marks a domain as protected. It first removes Tidemark's error policy from the
// disks. Applying the policy has that effect here, because only disks in the guest's directory get it, and no disk is
// there any more.
func (h Host) removeLabel(ctx context.Context, handle *hypervisor.Domain) error {
	if err := h.applyPolicy(ctx, handle); err != nil {
		return err
	}
	return handle.SetMetadata(ctx, Namespace, "", "")
}

// retire marks the record in image as released, and takes its permits away. The caller has locked the record.
func (d directory) retire(ctx context.Context, image record.Device, host Host, force bool) error {
	r, err := record.Read(ctx, image)
	if err != nil {
		return err
	}
	p, err := host.permits(ctx, r.UUID)
	if err != nil {
		return err
	}
	u, err := d.users(ctx, r)
	switch {
	case err != nil:
		return err
	case r.Phase == record.Released:
		return d.noteGuest(ctx, r, "")
	case force: // skips the two checks below
	case len(u.current) > 0:
		return fault.New(fault.Busy, "%s may still run, because %s has its disks open: shut it down, or add --force if you know that it is off", r.Name, u.current[0])
	case r.Permit.Token != "" && !p.holds(r.Permit):
		return fault.New(fault.Busy, "%s belongs to the host %s: run the command there, or add --force if that host no longer has it", r.Name, r.Permit.Host)
	}

	epoch := max(r.Permit.Epoch, r.Incoming.Epoch) + 1
	r.Phase = record.Released
	r.Permit = record.Permit{Epoch: epoch, Host: r.Permit.Host} // without a token, no host may run the guest
	r.Incoming = record.Permit{}
	// This write makes the retirement final. If noteGuest fails afterwards, running the command again repeats it.
	if err := record.Write(ctx, image, r); err != nil {
		return err
	}
	return d.noteGuest(ctx, r, "")
}
