package guest

// A live move defines the guest at the destination, and then migrates it. The hooks of both hosts pass the permit on, as in a
// migration by hand. A second move first settles what a killed one has left:
//
//	at the source            at the destination     the second move
//	runs                     none, or incoming      ends what is left of the migration, and begins again
//	paused for migration     none, or incoming      ends the destination, resumes the source, and begins again
//	paused for migration     runs                   gives the destination the permit, and ends the source
//	paused for migration     none, but was told     refuses: the guest may have run there, and changed its disks

import (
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
	"tidemark/internal/guest/hypervisor"
)

const (
	// followNote says that the guest's directory is to follow it to this host's site. [Start] removes it.
	followNote = "follow"
	// toldNote says that the last migration to this host has got as far as telling it to run the guest.
	toldNote = "told"
)

// LiveOptions say how a running guest moves.
type LiveOptions struct {
	// StartOptions choose its definitions at the destination. A dry run only checks that it can move.
	StartOptions
	// StallTimeout and Progress are as in [hypervisor.Migration].
	StallTimeout time.Duration
	Progress     func(done, total uint64)
}

// MoveLive migrates the guest of a directory from one host to another. site has the primary. Only after
// [hypervisor.ErrUndecided], or if the source cannot be reached, may the guest be left paused. It may be repeated.
func MoveLive(ctx context.Context, site Site, from, to Host, name events.DirectoryName, o LiveOptions) (Started, error) {
	dir, err := site.find(ctx, name)
	if err != nil {
		return Started{}, err
	}
	s := &starter{dir: dir, host: to, options: o.StartOptions, result: Started{Directory: name.String()}}
	if s.stored, err = dir.read(ctx); err != nil {
		return s.result, err
	}
	source, err := from.byUUID(ctx, s.stored.UUID)
	if err != nil || source.handle == nil {
		return s.result, errors.Join(fmt.Errorf("%s no longer has the guest", from.Conn.URI()), err)
	}
	if arrived, err := s.settleMigration(ctx, from, source); err != nil || arrived {
		return s.result, err
	}

	running, err := s.planArrival(ctx, from, source)
	if err != nil || o.DryRun {
		return s.result, err
	}
	if err := s.defineArrival(ctx); err != nil {
		return s.result, err
	}
	err = source.handle.Migrate(ctx, hypervisor.Migration{
		To: to.Conn, XML: running, Socket: path.Join(arrivalLink(s.result.UUID), "migration.sock"), StallTimeout: o.StallTimeout, Progress: o.Progress,
		Sent: func(ctx context.Context) error { return s.permits.addNote(ctx, toldNote) },
	})
	if !errors.Is(err, hypervisor.ErrUndecided) && !errors.Is(err, hypervisor.ErrUnreachable) {
		_ = s.permits.dropNote(context.WithoutCancel(ctx), toldNote) // so does the next migration
	}
	if err != nil && !errors.Is(err, hypervisor.ErrUndecided) {
		// The destination's hook may have been unable to withdraw its permit. The next sync does so too.
		_, _ = SyncDomain(context.WithoutCancel(ctx), site, from, source.Name)
		_ = s.permits.dropNote(context.WithoutCancel(ctx), followNote) // it matters only for a guest that runs here
	}
	return s.result, err
}

// migrationRemains is what a live move finds at the source, and here at its destination.
type migrationRemains struct{ sourcePaused, activeHere, inTransitHere, permittedHere, toldHere bool }

// check fails if a move could end the wrong copy of the guest, or resume memory that is older than its disks.
func (m migrationRemains) check(domain string) error {
	switch {
	case m.inTransitHere && m.permittedHere:
		return fault.New(fault.Busy, "a migration of %s away from this host has not finished: first repeat the command that began it", domain)
	case m.sourcePaused && !m.activeHere && (m.toldHere || m.permittedHere):
		return fault.New(fault.Busy, "%s may have run here since an interrupted migration has paused it at its former host: "+
			"end that copy with `%s` there, and start the guest again", domain, prose.Words("virsh", "destroy", domain))
	}
	return nil
}

// settleMigration ends what an earlier migration has left, and reports whether that has brought the guest here. A dry run changes
// nothing, and reports true if there is anything to end, because libvirt cannot check such a guest.
func (s *starter) settleMigration(ctx context.Context, from Host, source defined) (arrived bool, err error) {
	here, err := s.host.byUUID(ctx, source.UUID)
	if err != nil {
		return false, err
	}
	paused, err := source.handle.PausedForMigration(ctx)
	activeHere := here.handle != nil && here.state.Active()
	inTransit := false
	if err == nil && activeHere {
		inTransit, err = here.handle.InTransit(ctx)
	}
	if err != nil {
		return false, err
	}
	has, err := s.host.permits(ctx, source.UUID)
	if err != nil {
		return false, err
	}
	remains := migrationRemains{
		sourcePaused: paused, activeHere: activeHere, inTransitHere: inTransit,
		permittedHere: has.holds(s.stored.Permit), toldHere: slices.Contains(has.notes, toldNote),
	}
	if err := remains.check(source.Name); err != nil || s.options.DryRun {
		return paused || activeHere, err
	}

	if activeHere {
		if !inTransit {
			s.result.Name, s.result.Domain = here.Name, here.handle
			return true, s.endSource(ctx, source, paused)
		}
		if err := here.handle.Destroy(ctx); err != nil {
			return false, err
		}
	}
	if err := source.handle.AbortMigration(ctx); err != nil {
		return false, err
	}
	// This fails unless the source still has the permit.
	if _, err := SyncDomain(ctx, s.dir.site, from, source.Name); err != nil {
		return false, err
	}
	if paused, err = source.handle.PausedForMigration(ctx); err == nil && paused {
		err = source.handle.Resume(ctx)
	}
	if err == nil {
		s.stored, err = s.dir.read(ctx)
	}
	return false, err
}

// endSource ends the qemu that a guest has left at the source of its migration.
func (s *starter) endSource(ctx context.Context, source defined, pausedForMigration bool) error {
	if source.state.Active() && !pausedForMigration {
		return fault.New(fault.Busy, "%s runs at both hosts: power off the one whose writes you give up", source.Name)
	}
	// The permit must move first, or the source's hook would take the end of its qemu for a failed migration.
	if _, err := SyncDomain(ctx, s.dir.site, s.host, s.result.Name); err != nil {
		return err
	}
	return source.handle.Destroy(ctx)
}

// planArrival checks that a guest can migrate here, and returns the XML with which it will run. That is built like a stored
// definition, because the source is no more trusted than the record.
func (s *starter) planArrival(ctx context.Context, from Host, source defined) (string, error) {
	if err := errors.Join(from.Conn.CheckTunnel(), s.host.Conn.CheckTunnel()); err != nil {
		return "", err
	}
	live, err := describe(ctx, source.handle, hypervisor.Migratable)
	if err != nil {
		return "", err
	}
	state, err := source.handle.State(ctx)
	if err != nil {
		return "", err
	}
	if why := live.keepsFromMigrating(state); why != "" {
		return "", fault.New(fault.Busy, "%s", why)
	}
	s.arriving = &live
	if err := s.identify(ctx); err != nil {
		return "", err
	}
	if s.result.Name != live.Name {
		return "", fault.New(fault.Exists, "it has the name %s at the host %s: rename one of the two domains", s.result.Name, s.result.Host)
	}

	asRunning := *s
	asRunning.exact = true
	asRunning.stored.Definition = live.portable()
	asRunning.stored.Disks = live.disks(live.label())
	text, err := asRunning.build(ctx)
	if err != nil {
		return "", err
	}
	text = s.withNotes(text)
	s.result.Omitted = asRunning.result.Omitted
	if err := source.handle.CheckMigration(ctx, text); err != nil {
		return "", fmt.Errorf("libvirt refuses: %w", err)
	}
	return text, s.validate(ctx, text)
}

// keepsFromMigrating says why a running domain cannot migrate, as far as Tidemark knows, or returns "".
func (d domain) keepsFromMigrating(state hypervisor.State) string {
	outside := slices.DeleteFunc(slices.Clone(d.Disks), func(k domainDisk) bool { return k.removable() || k.Source.imageIn(d.label()) != "" })
	switch {
	case state != hypervisor.Running:
		return "it is " + string(state)
	case len(outside) > 0:
		return "its disk " + outside[0].Target.Dev + " is skipped or not protected, and would not move"
	case len(d.devices()) > 0:
		return "its disks are mapped devices: " + strings.Join(d.devices(), ", ")
	}
	return ""
}

// defineArrival gives the host the guest's definition and autostart, but no permit.
func (s *starter) defineArrival(ctx context.Context) error {
	if err := s.define(ctx); err != nil {
		return err
	}
	d, err := inspect(ctx, s.result.Domain)
	if err != nil {
		return err
	}
	return errors.Join(setMarker(ctx, s.host.Conn.Files(), nil, d), s.permits.dropNote(ctx, toldNote), s.permits.addNote(ctx, followNote))
}
