package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/stableid"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/hints"
)

// HookFile is where a host has Tidemark's hook.
const HookFile = "/etc/libvirt/hooks/qemu.d/tidemark"

// [Start] repeats a start that the hook refuses for now.
const (
	launchTimeout  = 2 * time.Minute
	launchInterval = time.Second
)

// StartOptions say how a guest is started.
//
// A directory that has another name than its record says is a copy: a clone, or a backup that was restored next to the
// original. Its guest gets a name, a UUID and MAC addresses of its own, and no autostart.
type StartOptions struct {
	Name string // of the domain; empty: the stored one, or for a copy the last part of the directory's name
	UUID string // of a copy; empty: derived from the directory's id
	// Networks maps stored networks to the host's. One that is not listed keeps its name. Without a kind, a name means
	// a network of libvirt's, or else a bridge.
	Networks     map[string]definition.Network
	Replace      Replacements
	KeepMACs     bool   // of a copy
	KeepIdentity bool   // the directory is no copy, whatever its name
	Drill        bool   // label the copy, so that [Sync] skips it and [Remove] accepts it
	Metadata     string // further XML for the domain's <metadata>
	Force        bool   // start although the guest may run elsewhere, or the directory may lack some of its writes
	// StayOff gives the host the definition and the permit, but does not start the guest, and sets its autostart only with
	// KeepAutostart.
	StayOff, KeepAutostart bool
	// DryRun only checks that the host could start the guest. It works at a replica, and while the guest runs.
	DryRun bool
	// Draft makes a dry run give [Started.XML] also if the check fails. The failure is then a warning.
	Draft bool
	// Own replaces the stored definition, if it is not nil.
	Own *OwnXML
	// Backup starts the guest with no site, from `backup serve` at the host's socket. It is "latest", an ID or a time.
	Backup string
}

// Started is the result of [Start].
type Started struct {
	Name           string       `json:"domain"`
	UUID           string       `json:"uuid"`
	Directory      string       `json:"directory"`
	Host           string       `json:"host"`
	AlreadyRunning bool         `json:"already_running"`
	NewGeneration  bool         `json:"new_generation_id,omitempty"`
	Omitted        []string     `json:"left_out,omitempty"`
	Unprotected    []string     `json:"unprotected_disks,omitempty"`
	Warnings       []prose.Text `json:"warnings,omitempty"`

	// HookWarning is the one of Warnings for a host without the hook, and FormerHostWarning that for a host at which the
	// guest may still run.
	HookWarning       string `json:"-"`
	FormerHostWarning string `json:"-"`

	Skipped []record.Skip `json:"skipped_disks,omitempty"`

	Domain *hypervisor.Domain `json:"-"` // nil after a dry run
	// XML is the definition for the host. It may have the passwords of consoles.
	XML string `json:"-"`
}

// starter is one call of [Start].
type starter struct {
	dir     directory
	host    Host
	options StartOptions

	stored  record.Record
	isCopy  bool
	local   defined // the host's earlier definition of the guest; without a handle if it has none
	kept    string  // that definition with its passwords, if the start builds no other
	permits *permits
	result  Started

	replaced []string // the targets at which the earlier definition has other disks in place of images
	lenient  bool     // build a definition although the host cannot run it
	exact    bool     // build one without the parts of the host's earlier definition
	arriving *domain  // the running guest, if it is to migrate here
}

// Start defines and starts the guest of a directory at a host, which becomes the only one that may run it. After a
// failure or a kill it may be repeated.
func Start(ctx context.Context, site Site, host Host, name events.DirectoryName, o StartOptions) (Started, error) {
	if o.Backup != "" {
		return startFromBackup(ctx, site.Timeout, host, name, o)
	}
	dir, err := site.find(ctx, name)
	if err != nil {
		return Started{}, err
	}
	s := &starter{dir: dir, host: host, options: o, result: Started{Directory: name.String()}}
	if s.stored, err = dir.read(ctx); err != nil {
		return s.result, err
	}

	if o.DryRun {
		err = s.dryRun(ctx)
		return s.result, err
	}
	if err := dir.checkAdmitsGuests(ctx); err != nil {
		return s.result, err
	}
	// The lock is held until qemu has the disks open. A later start then sees the open disks, and so knows that the guest
	// runs.
	err = dir.locked(ctx, func(image record.Device) error { return s.run(ctx, image) })
	return s.result, err
}

func (s *starter) warn(format string, args ...any) {
	if text := prose.Sprintf(format, args...); !slices.Contains(s.result.Warnings, text) {
		s.result.Warnings = append(s.result.Warnings, text)
	}
}

// run defines the guest, gives the host the permit if it lacks it, and boots the guest. image has the record, which no
// other command may write meanwhile.
func (s *starter) run(ctx context.Context, image record.Device) (err error) {
	if s.stored, err = record.Read(ctx, image); err != nil {
		return err
	}
	if err := s.identify(ctx); err != nil {
		return err
	}
	permitted := s.permitted()
	if !permitted {
		if err := s.checkScratch(s.stored); err != nil {
			return err
		}
		if err := s.checkUnused(ctx, s.stored); err != nil {
			return err
		}
	}

	if err := s.define(ctx); err != nil {
		return err
	}
	// The notes of timelines belong to the guest's old generation ID. They may be dropped only now that define has
	// removed that ID from the definition.
	if s.renews() {
		if err := s.permits.forgetTimelines(ctx); err != nil {
			return err
		}
	}
	if !permitted {
		if err := s.takeOver(ctx, image); err != nil {
			return err
		}
	}
	if !permitted && s.isCopy && !s.options.Drill {
		if err := s.dir.site.KeepPast(ctx, s.host, s.dir.name, HistoryDefault, true); err != nil {
			s.warn("the clone may keep no history, which drills need: %v", err)
		}
	}
	if s.options.StayOff {
		return nil
	}
	if !permitted && !s.hasOwnDisks() {
		_ = s.permits.addNote(ctx, restartNote) // it only reports a failed start, so its own failure must not cause one
	}
	if err := s.boot(ctx); err != nil {
		return err
	}
	return s.permits.dropNotes(ctx, func(note string) bool { return note == restartNote || note == followNote })
}

// identify chooses the domain's name and UUID. It then loads what the host already has of the guest into s: an earlier
// definition, the permits, and any other disks that have replaced the guest's images in that definition.
func (s *starter) identify(ctx context.Context) (err error) {
	if err := s.chooseIdentity(); err != nil {
		return err
	}
	result := &s.result
	domains, err := s.host.domains(ctx)
	if err != nil {
		return err
	}
	if s.local, err = s.redefined(ctx, domains); err != nil {
		return err
	}
	if s.local.handle == nil {
		if s.local, err = earlierDefinition(domains, s.dir.name, result.Name, result.UUID); err != nil {
			return err
		}
	}
	if s.local.handle != nil && s.local.Name != result.Name {
		s.warn("this host has the guest under the name %s, which it keeps", s.local.Name)
		result.Name = s.local.Name
	}

	if result.Host, err = s.host.Conn.Hostname(ctx); err != nil {
		return err
	}
	if s.permits, err = s.host.permits(ctx, result.UUID); err != nil {
		return err
	}
	return s.findReplacements(ctx)
}

// chooseIdentity chooses the domain's name and UUID. A directory whose name differs from the name in its record is a
// copy, such as a clone, and by default its guest gets a name and a UUID of its own. chooseIdentity fails for a drill's
// directory outside a drill. Unless the start is forced, it also fails if the guest is not fully protected.
func (s *starter) chooseIdentity() error {
	r := s.stored
	o := s.options
	result := &s.result
	renamed := r.Directory != s.dir.name.String()
	s.isCopy = (renamed && !o.KeepIdentity) || o.Drill
	result.Name = cmp.Or(o.Name, o.Own.name(), r.Name)
	result.UUID = r.UUID
	result.Unprotected = r.Unprotected()
	if s.isCopy {
		seed := Namespace + cmp.Or(string(s.dir.ID), s.dir.Name)
		result.Name = cmp.Or(o.Name, o.Own.name(), path.Base(s.dir.Name))
		result.UUID = cmp.Or(o.UUID, stableid.OfURL(seed))
	}

	if err := s.dir.checkLasting(); err != nil && !o.Drill {
		return err
	}
	if err := checkPhase(r, s.dir.name); err != nil {
		if !o.Force {
			return err
		}
		s.warn("%s is %s, so its disks may lack some of the guest's writes", s.dir.name, r.Phase)
	}
	return nil
}

func checkPhase(r record.Record, name events.DirectoryName) error {
	var reason string
	switch r.Phase {
	case record.Protected:
		return nil
	case record.Protecting:
		reason = "`guest protect` has not finished"
	case record.Releasing:
		reason = "`guest release` has begun"
	case record.Released:
		reason = "it was released"
	}
	return fault.New(fault.Busy, "%s may lack writes of the guest %s, because %s at the host %s: --force starts what it has",
		name, r.Name, reason, r.Permit.Host)
}

// earlierDefinition returns the host's domain that has the UUID id and is protected in dir, or zero if the host has no
// such domain. It fails if an unrelated domain has the guest's UUID or name. Both come from a record, which is not
// trusted, so they must never make a start replace another domain.
func earlierDefinition(domains []defined, dir events.DirectoryName, name, id string) (defined, error) {
	if i := slices.IndexFunc(domains, func(d defined) bool { return d.UUID == id }); i >= 0 {
		if !domains[i].belongsTo(dir) {
			return defined{}, fault.New(fault.Exists, "this host's domain %s has the guest's UUID %s, and is not protected in %s: undefine it if it is outdated, use another host, or start a clone of the directory",
				domains[i].Name, id, dir)
		}
		return domains[i], nil
	}
	if slices.ContainsFunc(domains, func(d defined) bool { return d.Name == name }) {
		return defined{}, fault.New(fault.Exists, "this host has another domain named %s: undefine it if it is outdated, rename it, or choose a name with `guest start --name`", name)
	}
	return defined{}, nil
}

func (s *starter) active() bool { return s.local.handle != nil && s.local.state.Active() }

// checkUnused fails if the guest may be running: at this host, or at the host that the record r permits. The sign of
// the latter is a client that has the guest's disks open.
func (s *starter) checkUnused(ctx context.Context, r record.Record) error {
	if s.active() {
		return fault.New(fault.Busy, "%s is migrating, or runs at this host without a permit and perhaps on outdated disks: shut it down, and repeat the command", s.local.Name)
	}
	// A clone, or a guest on a backup, does not share its disks with the guest's earlier runs.
	if s.hasOwnDisks() {
		return nil
	}
	u, err := s.dir.users(ctx, r)
	if err != nil {
		return err
	}
	return s.checkUsers(r, u)
}

// hasOwnDisks reports whether the disks are other images than those of the guest's earlier runs.
func (s *starter) hasOwnDisks() bool { return s.isCopy || s.options.Backup != "" }

// checkUsers fails if one of u, the clients that have the guest's disks open, may still be running the guest, unless
// the start is forced. It only warns in a forced start, or if the clients are disconnected and last used a primary that
// a fail-over has replaced.
func (s *starter) checkUsers(r record.Record, u users) error {
	if r.Permit.Token == "" && r.Incoming.Token == "" { // no host may run the guest
		return nil
	}
	if len(u.current) > 0 && !s.options.Force {
		return fault.New(fault.Busy, "%s may still run at the host %s, because %s has its disks open (see `%s`): shut it down there, or add --force if you know that it is off",
			r.Name, r.Permit.Host, strings.Join(u.current, ", "), hints.Command("client", "list", s.dir.Name))
	}
	if len(u.current)+len(u.former) > 0 {
		s.result.FormerHostWarning = r.Name + " was not seen to stop at the host " + r.Permit.Host + ": make sure that it is off there"
		s.warn("%s", s.result.FormerHostWarning)
	}
	return nil
}

// define gives libvirt the definition for the guest's start, and discards saved memory that may no longer match the
// disks. It runs before the host gets the permit, so a host with the permit never has an outdated definition or
// outdated saved memory.
func (s *starter) define(ctx context.Context) error {
	text, err := s.nextDefinition(ctx)
	if err != nil {
		return err
	}
	s.result.Domain = s.local.handle
	if s.atHome() && (s.active() || text == s.kept) { // the host's own definition stays
		return nil
	}

	if err := s.checkPortGroups(ctx, text); err != nil {
		return err
	}
	d, err := s.host.Conn.Define(ctx, text)
	if err != nil {
		return s.withWayPast(fmt.Errorf("define %s: %w", s.result.Name, err))
	}
	s.result.Domain = d
	if s.atHome() {
		return nil
	}

	autostart := s.stored.Autostart && !s.isCopy && (!s.options.StayOff || s.options.KeepAutostart)
	if err := errors.Join(d.SetAutostart(ctx, autostart), s.permits.forgetAutostart(ctx)); err != nil {
		return err
	}
	if saved, err := d.HasManagedSave(ctx); err != nil || !saved {
		return err
	}
	s.warn("the memory that this host had saved of %s is discarded, because the disks may have changed since", s.result.Name)
	return d.RemoveManagedSave(ctx)
}

// takeOver gives this host a new permit, and stores it in the guest's record in image. It does not mark the host's
// firmware files as current, so the hook replaces them with the record's state. The clients of earlier runs are cut off
// from the disks first, because anything may start the guest once the host has the permit.
func (s *starter) takeOver(ctx context.Context, image record.Device) error {
	if err := s.fence(ctx); err != nil {
		return err
	}
	d, err := inspect(ctx, s.result.Domain)
	if err != nil {
		return err
	}
	if err := setMarker(ctx, s.host.Conn.Files(), nil, d); err != nil {
		return err
	}

	old, next := s.stored, s.stored
	next.Phase = record.Protected
	next.Incoming = record.Permit{}
	next.Timeline = s.dir.recordTimeline // the definition has a new run
	if next.Permit, err = s.permits.issue(ctx, old, s.result.Host); err != nil {
		return err
	}
	if next, err = capture(ctx, s.dir, s.permits, d, next); err != nil {
		return err
	}
	if err := s.permits.store(ctx, image, old, next); err != nil {
		return err
	}

	// Check again, because the former host may have started the guest meanwhile. If so, put the old record back.
	if err := s.checkUnused(ctx, old); err != nil {
		return errors.Join(err, record.Write(context.WithoutCancel(ctx), image, old))
	}
	s.stored = next
	if s.options.Backup == "" {
		// An error must not keep the guest off. The next sync of the guest's record stores the note again.
		_ = s.dir.noteGuest(ctx, next, "")
	}
	return nil
}

// boot starts the guest paused, and lets its CPUs run only after checking that Tidemark's libvirt hook has run. The
// hook leaves a file next to the permit when it installs the firmware state. If that file is missing, the host has no
// hook, and a guest that needs stored firmware state is powered off again.
func (s *starter) boot(ctx context.Context) error {
	d := s.result.Domain
	s.result.AlreadyRunning = s.local.state == hypervisor.Running
	if s.result.AlreadyRunning {
		return nil
	}
	switch failed, err := d.FailedDisk(ctx); {
	case err != nil:
		return err
		// A disk error has paused the guest. Only the host's watcher knows whether it may be resumed, so the start must not
		// do that.
	case failed != "":
		return fault.New(fault.Busy, "an error of its disk %s has paused %s: see `%s`, or power it off with `%s` and repeat the command",
			failed, d.Name(), hints.Command("status"), prose.Words("virsh", "destroy", d.Name()))
	}

	if !s.active() {
		if err := s.launch(ctx); err != nil {
			failure := fmt.Errorf("start %s: %w", d.Name(), err)
			if isFromHook(err) { // the hook gives its own advice
				return failure
			}
			return s.withWayPast(failure)
		}
	}

	p, err := s.host.permits(ctx, d.UUID())
	if err != nil {
		return err
	}
	if !p.used(s.stored.Permit) {
		if err := s.withoutHook(); err != nil {
			return errors.Join(err, d.Destroy(ctx))
		}
	}
	if err := s.checkIsolated(ctx, p); err != nil {
		return errors.Join(err, d.Destroy(ctx))
	}
	if err := d.Resume(ctx); err != nil && !runs(ctx, d) {
		return err
	}

	if !slices.Contains(p.notes, lossNote) {
		return nil
	}
	s.warn("the disks may lack the last writes of an earlier run of %s at this host: its gateway's log says why, and `%s` shows any that were kept as conflict images",
		d.Name(), hints.Command("image", "list", s.dir.Name))
	return p.dropNote(ctx, lossNote)
}

// launch starts the domain paused, unless the host's watcher starts it first. While the hook refuses the start only for
// now, as when the gateway has yet to find a new primary, launch tries again for up to [launchTimeout]. The hook cannot
// wait that long itself, because it would block libvirt.
func (s *starter) launch(ctx context.Context) error {
	d, files := s.result.Domain, s.host.Conn.Files()
	// The command file tells the hook that an operator is starting the domain, so that it does not wait for peers. The
	// hook ignores an old file, and Touch does not renew a file's time. So first remove any file that a killed command
	// has left.
	_ = files.Remove(ctx, commandFile(d.UUID()))
	if err := files.Touch(ctx, commandFile(d.UUID())); err != nil {
		return err
	}
	// Remove the file even after Ctrl-C. Otherwise a start that the watcher repeats would skip the wait for peers too.
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), briefTimeout)
		defer cancel()
		// If the removal fails, the hook ignores the file once it is old.
		_ = files.Remove(ctx, commandFile(d.UUID()))
	}()

	began := time.Now()
	for {
		err := d.StartPaused(ctx)
		if err == nil || runs(ctx, d) {
			return nil
		}
		if !isNotYet(err) || time.Since(began) > launchTimeout || !wait.Sleep(ctx, launchInterval) {
			return err
		}
	}
}

func runs(ctx context.Context, d *hypervisor.Domain) bool {
	state, err := d.State(ctx)
	return err == nil && state == hypervisor.Running
}
