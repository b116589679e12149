package guest

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Outcome is what [Sync] has done for a domain.
type Outcome string

// The outcomes.
const (
	Stored    Outcome = "stored"
	Unchanged Outcome = "unchanged"
	// Deferred leaves a primary alone that may have been replaced: its first write would make a split brain.
	Deferred  Outcome = "deferred"
	Elsewhere Outcome = "elsewhere" // the domain is off, and another host or site has the guest
	Failed    Outcome = "failed"
)

// Synced is the result of [Sync] for one domain.
type Synced struct {
	Domain      string        `json:"domain"`
	Directory   string        `json:"directory"`
	Outcome     Outcome       `json:"result"`
	Unprotected []string      `json:"unprotected_disks,omitempty"`
	Skipped     []record.Skip `json:"skipped_disks,omitempty"`
	Error       prose.Text    `json:"error,omitempty"`
}

// Sync updates the records of all protected domains of a host, and goes on after a failure.
func Sync(ctx context.Context, site Site, host Host) (all []Synced, _ error) {
	domains, err := host.domains(ctx)
	if err != nil {
		return nil, err
	}
	// The error is ignored here, because the sync of each protected guest reads this folder too, and reports it.
	names, _ := host.Conn.Files().List(ctx, permitFolder)
	for _, d := range domains {
		if !d.protected() || d.label().Drill {
			continue
		}
		result, syncErr := syncDomain(ctx, site, host, d, true)
		markerErr := setMarker(ctx, host.Conn.Files(), names, d)
		if err := cmp.Or(syncErr, markerErr); err != nil {
			result.Outcome = Failed
			result.Error = prose.Of(err)
		}
		all = append(all, result)
	}
	return append(all, syncDeparted(ctx, site, host, names, domains)...), nil
}

// SyncDomain updates the record of one domain. Unlike [Sync], it writes even to a primary that may yet learn that
// another site has replaced it.
func SyncDomain(ctx context.Context, site Site, host Host, name string) (Synced, error) {
	d, err := host.domain(ctx, name)
	if err != nil {
		return Synced{}, err
	}
	if !d.protected() {
		return Synced{}, fault.New(fault.NotFound, "domain %s is not protected: `guest protect` moves it into a directory", d.Name)
	}
	return syncDomain(ctx, site, host, d, false)
}

// syncDomain gives a domain this host's error policy, and updates its record. A failure to set the policy is only noted
// in the result. For mayDefer, see [syncRecord].
func syncDomain(ctx context.Context, site Site, host Host, d defined, mayDefer bool) (Synced, error) {
	if d.label().Backup != "" {
		return Synced{Domain: d.Name, Directory: d.label().Directory}, fault.New(fault.Busy, "%s", onBackup(d.Name, d.label()))
	}
	policyErr := host.applyPolicy(ctx, d.handle)
	result, err := syncRecord(ctx, site, host, d, mayDefer)
	result.Skipped = d.skipped()
	if policyErr != nil {
		result.Error = prose.Sprintf("set the error policy of %s: %s", d.Name, policyErr)
	}
	return result, err
}

// syncRecord updates a guest's record if the domain has changed. It writes at the given site if that site has the
// primary, and otherwise through the guest's gateway. With mayDefer, it writes nothing to a primary that another site
// may have replaced, because that write would cause a split brain.
func syncRecord(ctx context.Context, site Site, host Host, d defined, mayDefer bool) (Synced, error) {
	result := Synced{Domain: d.Name, Directory: d.label().Directory, Outcome: Elsewhere}
	name, err := admin.ParseDirectory(result.Directory)
	if err != nil {
		return result, err
	}

	var replaceable bool
	dir, err := site.find(ctx, name)
	if err == nil {
		replaceable, err = dir.checkPrimary(ctx)
	}
	code := fault.CodeOf(err)
	siteUnavailable := err != nil && code != fault.NotFound && code != fault.Denied
	switch {
	case code == fault.NotPrimary && !hasStayed(ctx, dir, host, d):
		return result, nil
	case code == fault.NotPrimary:
		return syncAtGateway(ctx, dir, host, d, fault.New(code, "this site does not have the primary of %s", name))
	case siteUnavailable && d.state.Active():
		// It is unknown whether the primary may have been replaced. But the running guest writes to that primary anyway,
		// so deferring the record would prevent no split brain.
		return syncAtGateway(ctx, dir, host, d, err)
	}

	var u update
	if err == nil {
		u, err = prepareUpdate(ctx, dir, dir, host, d.handle)
	}
	result.Unprotected = u.next.Unprotected()
	switch {
	case fault.CodeOf(err) == fault.Fenced && u.permits != nil && !d.state.Active(): // the guest belongs elsewhere
		return result, u.permits.dropEarlier(ctx, u.old)
	case err != nil:
		return result, err
	case !u.changes():
		result.Outcome = Unchanged
		if !replaceable { // noteGuest may write too, and so could cause a split brain
			err = dir.noteGuest(ctx, u.next, u.departure())
		}
	case replaceable && mayDefer:
		result.Outcome = Deferred
	default:
		result.Outcome = Stored
		err = dir.update(ctx, host, d.handle, func(*record.Record) {})
	}

	// Only an active guest is known to match its disks' present timelines. The disks of a guest that is off may have
	// gone back in time since it last ran, and noting their timelines now would hide that.
	if err == nil && d.state.Active() {
		err = dir.noteFirstTimelines(ctx, host, d.domain)
	}
	return result, cmp.Or(err, d.refuseReplacements(u.replaced), dir.checkDisks(u.next))
}

// hasStayed reports whether a guest still belongs to this host, although dir, at the site that the host syncs to, is no
// longer the primary. That is so if the guest is active, or if the replica's record names this host's permit.
func hasStayed(ctx context.Context, dir directory, host Host, d defined) bool {
	if d.state.Active() {
		return true
	}
	if dir.Role == events.Master { // the record of a replaced primary is outdated
		return false
	}
	// The guest is off, so the replica's record decides: the update fails unless this host has the permit.
	_, err := prepareUpdate(ctx, dir, dir, host, d.handle)
	return err == nil
}

// syncAtGateway updates a guest's record through the guest's gateway, which finds the primary at any of its sites. It
// is the fallback when the command's own site cannot store the record, and atSite is the error that says why.
func syncAtGateway(ctx context.Context, dir directory, host Host, d defined, atSite error) (Synced, error) {
	u, err := updateAtGateway(ctx, dir, host, d)
	result := Synced{Domain: d.Name, Directory: d.label().Directory, Outcome: Unchanged, Unprotected: u.next.Unprotected()}
	if err != nil && fault.CodeOf(err) != fault.Fenced {
		return result, fault.New(fault.CodeOf(atSite), "the definition and firmware state of %s are not stored: %w (through its gateway: %v); "+
			"use a context of the primary's site, for the timer with TIDEMARK_CONTEXT in /etc/tidemark/guest.env", d.Name, atSite, err)
	}
	if u.changes() {
		result.Outcome = Stored
	}
	return result, cmp.Or(err, d.refuseReplacements(u.replaced))
}

// updateAtGateway stores a domain's changes through the gateway of this machine, and returns the update.
func updateAtGateway(ctx context.Context, dir directory, host Host, d defined) (u update, _ error) {
	if !host.Conn.Local() {
		return u, errors.New("it is at another machine")
	}
	dialing, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	asHook := &hook{dial: dialGateway, ask: askGateway, domain: d.domain}
	image, _, err := asHook.open(dialing, record.ImageName)
	if err != nil {
		return u, err
	}
	ctx, cancel = context.WithTimeout(ctx, writeTimeoutMin)
	defer cancel()
	defer func() { _ = image.Close(ctx) }() // each write was durable when it returned
	if image.ReadOnly() {
		return u, errors.New("it serves no primary")
	}

	if dir.recordTimeline, err = asHook.recordTimeline(ctx); err != nil { // dir's own is not that of the primary
		return u, err
	}
	prepare := func() (update, error) {
		u, err := prepareUpdate(ctx, dir, image, host, d.handle)
		// A gateway does not tell the directory's ID at the primary's site, so the stored ID stays.
		u.next.DirectoryID = u.old.DirectoryID
		return u, err
	}
	// Taking the lock is itself a write to the image. So the lock is taken only if the record must change.
	if u, err = prepare(); err != nil || !u.changes() {
		return u, err
	}
	if err := record.Lock(ctx, image); err != nil {
		return u, err
	}
	if u, err = prepare(); err != nil { // again, because the record may have changed before the lock
		return u, err
	}
	return u, u.store(ctx, image, d.handle)
}

// update is a change of a record by the permitted host.
type update struct {
	permits   *permits
	old, next record.Record
	replaced  []string // see [domain.replacements]
}

// departure returns [api.Redefined] if the host with the permit has given a protected guest other disks in place of its
// images, and otherwise "".
func (u update) departure() api.Departure {
	if len(u.replaced) > 0 && u.next.Phase == record.Protected && u.next.Permit.Token != "" {
		return api.Redefined
	}
	return ""
}

func (u update) changes() bool { return !reflect.DeepEqual(u.old, u.next) }

// store writes the new record to image, which the caller has locked.
func (u update) store(ctx context.Context, image record.Device, handle *hypervisor.Domain) (err error) {
	if hasGoneBack(u.old, u.next.Timeline) {
		if u.next.Definition, err = renameRun(ctx, handle, u.next.Definition); err != nil {
			return err
		}
	}
	return u.permits.store(ctx, image, u.old, u.next)
}

// update stores the domain's present definition and firmware state in the guest's record. The function change may edit
// the new record first. update reads the host's state only once the record is locked, because anything read earlier
// could overwrite a newer state that libvirt's hook has stored since.
func (d directory) update(ctx context.Context, host Host, handle *hypervisor.Domain, change func(*record.Record)) error {
	return d.locked(ctx, func(image record.Device) error {
		u, err := prepareUpdate(ctx, d, image, host, handle)
		if err != nil {
			return err
		}
		change(&u.next)
		if u.changes() {
			if err := u.store(ctx, image, handle); err != nil {
				return err
			}
		}
		return d.noteGuest(ctx, u.next, u.departure())
	})
}

// prepareUpdate returns the stored record and the one that the domain should have now, and writes nothing to the site. It fails with
// [fault.Fenced] if the host has no permit.
func prepareUpdate(ctx context.Context, dir directory, from record.Reader, host Host, handle *hypervisor.Domain) (u update, err error) {
	if u.old, err = record.Read(ctx, from); err != nil {
		return u, err
	}
	d, err := inspect(ctx, handle)
	if err != nil {
		return u, err
	}
	if err := checkIdentity(d.domain, u.old); err != nil {
		return u, err
	}
	if u.permits, err = host.permits(ctx, d.UUID); err != nil {
		return u, err
	}

	next := u.old
	if next.Incoming.Token != "" && d.state == hypervisor.Running {
		// The record shows a migration. If libvirt has no job for the running guest, the migration is over, and the hook
		// at the other host has not recorded that.
		if busy, err := handle.HasJob(ctx); err == nil && !busy {
			next = endMigration(next, u.permits.holds(next.Incoming))
		}
	}

	switch {
	case u.permits.holds(next.Incoming): // the guest is still migrating here
		u.next = u.old
	case u.permits.holds(next.Permit):
		if u.replaced, err = d.replaced(ctx, next); err != nil {
			return u, err
		}
		u.next, err = capture(ctx, dir, u.permits, d, next)
		// If the domain was redefined with other disks in place of its images, the images still have the guest's data.
		// So the record keeps the old definition, and any start from the record uses the images.
		if len(u.replaced) > 0 {
			u.next.Definition = next.Definition
			u.next.Disks = next.Disks
			u.next.Skipped = next.Skipped
		}
	default:
		err = notPermitted(d.domain, u.old)
	}
	return u, err
}

// endMigration removes the incoming permit from a record. If the guest has arrived, that becomes its permit.
func endMigration(r record.Record, arrived bool) record.Record {
	if arrived {
		r.Permit = r.Incoming
	}
	r.Incoming = record.Permit{}
	return r
}

// capture returns the record r, updated with the domain's present definition, disks, autostart setting and firmware
// state.
func capture(ctx context.Context, dir directory, p *permits, d defined, r record.Record) (record.Record, error) {
	live, err := describe(ctx, d.handle, hypervisor.Live)
	if err != nil {
		return r, err
	}
	r.Directory = dir.name.String()
	r.DirectoryID = dir.ID
	r.Name = d.Name
	r.UUID = d.UUID
	// A guest that has migrated here has brought its run along, but the host may have kept an older definition.
	r.Definition = withAttributes(d.portable(), labelPath, "run", live.Metadata.Label.Run)
	// A guest that is off cannot migrate, and a needless write could cause a split brain.
	if d.state.Active() || r.Phase == record.Protecting {
		r.Timeline = cmp.Or(dir.recordTimeline, r.Timeline)
	}
	r.Disks = protectedDisks(d.disks(d.label()), live.disks(d.label()))
	r.Skipped = d.skipped()
	if err := p.adoptAutostart(ctx, d.handle); err != nil {
		return r, err
	}
	if r.Autostart, err = d.handle.Autostart(ctx); err != nil {
		return r, err
	}
	r.Firmware, err = newestFirmware(ctx, p, live, r, d.state.Active())
	return r, err
}

// protectedDisks joins next, the disks of a domain's definition, with live, the disks of the running domain. A disk is
// protected only if the guest writes to its image now, and would get the same image at its next start. A running disk
// that differs from the definition is therefore listed with an empty Image.
func protectedDisks(next, live []record.Disk) []record.Disk {
	for _, disk := range live {
		switch i := slices.IndexFunc(next, func(d record.Disk) bool { return d.Target == disk.Target }); {
		case i < 0:
			next = append(next, record.Disk{Target: disk.Target})
		case next[i] != disk:
			next[i].Image = ""
		}
	}
	return next
}

// unprotectedDisks returns the targets of the disks that are not protected, in the definition or in the running domain.
func (d domain) unprotectedDisks(live domain) []string {
	disks := protectedDisks(d.disks(d.label()), live.disks(d.label()))
	return record.Record{Disks: disks}.Unprotected()
}

func checkIdentity(d domain, r record.Record) error {
	if r.UUID != d.UUID {
		return fault.New(fault.Exists, "%s holds the guest %s (%s), and not the domain %s (%s)", d.label().Directory, r.Name, r.UUID, d.Name, d.UUID)
	}
	return nil
}

// notPermitted returns the refusal of a host that lacks the record's permit. r is zero if the record was not read.
func notPermitted(d domain, r record.Record) error {
	reason := "its record permits the host " + r.Permit.Host
	undefine := prose.Words("virsh", "undefine", "--nvram", d.Name)
	retire := hints.Command("guest", "retire", d.label().Directory)
	cleanUp := prose.Sprintf("`%s` and `%s` remove it from this host", undefine, retire)
	var otherwise prose.Text
	// The hook refuses a host without any permit before it reads the record. The guest may then have been released.
	if r.UUID == "" {
		otherwise = " or `guest list` shows it as released. If it is released, " + cleanUp
	}
	switch {
	case r.Phase == record.Released:
		return fault.New(fault.Fenced, "this host may not run %s: it was released; %s", d.Name, cleanUp)
	case r.Incoming.Token != "":
		reason = "it may have migrated to the host " + r.Incoming.Host
	case r.Permit.Token == "":
		reason = "it was moved away, or stopped for a move"
	}
	return fault.New(fault.Fenced, "this host may not run %s: %s; `%s` brings it here, unless it runs elsewhere%s",
		d.Name, reason, hints.Command("guest", "start", d.label().Directory), otherwise)
}
