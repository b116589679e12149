package guest

import (
	"context"
	"errors"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/hints"
)

// permitted reports whether the host already has the guest's valid permit, with no migration under way. It is false for
// a clone, and for the first start from a backup, because their records name the permit for the original's disks.
func (s *starter) permitted() bool {
	if s.isCopy {
		return false
	}
	hasPermit := s.permits.holds(s.stored.Permit) && s.stored.Incoming.Token == ""
	return hasPermit && !s.untouchedBackup(s.stored)
}

// atHome reports whether this host's libvirt has the guest's current definition, so that the record has only a copy of
// it. That requires the valid permit, and a protected domain in which no other disk has replaced an image.
func (s *starter) atHome() bool {
	if !s.local.protected() || s.permits == nil {
		return false
	}
	return s.permitted() && len(s.replaced) == 0
}

// nextDefinition returns the domain XML that a start would use, and stores it in s.result.XML. It changes nothing at
// the host or at the site.
func (s *starter) nextDefinition(ctx context.Context) (text string, err error) {
	switch {
	case s.options.Own != nil:
		text, err = s.ownDefinition(ctx)
	case s.keepsDefinition():
		s.kept, err = s.local.handle.XML(ctx, hypervisor.Inactive|hypervisor.Secure)
		text = s.kept
		// s.lenient asks for a draft that the operator can edit, even if the guest could not start with it.
		if err == nil && !s.active() && !s.lenient {
			text = s.replaceHardware(text)
			err = s.dir.checkDisks(s.newest())
		}
	default:
		text, err = s.fromNewest(ctx, s.build)
	}
	if err != nil {
		return "", s.withWayPast(err)
	}

	s.reportSkips(text)
	s.reportDetached(text)
	text = s.withGeneration(text)
	s.result.XML = text
	return text, nil
}

// keepsDefinition reports whether a start uses the host's existing definition instead of building a new one. That
// definition must be the guest's current one. Unless the guest is active, the start must also ask for no other
// networks, and for no other label, such as one with another gateway.
func (s *starter) keepsDefinition() bool {
	if !s.atHome() {
		return false
	}
	return s.active() || (len(s.options.Networks) == 0 && s.label() == s.local.label())
}

// newest returns the guest's record. If this host's libvirt has the guest's current definition, the result has that
// definition and its disks in place of the stored ones.
func (s *starter) newest() record.Record {
	r := s.stored
	if s.atHome() {
		r.Definition = s.local.text
		r.Disks = s.local.disks(s.local.label())
		r.Skipped = s.local.skipped()
	}
	return r
}

// fromNewest returns the XML that build makes from the guest's current definition, with the CPU and machine type that
// the fail-over plan substitutes. build reads s.stored, so that record is changed during the call. It is restored
// afterwards, because a start that loses a race against another host writes s.stored back.
func (s *starter) fromNewest(ctx context.Context, build func(context.Context) (string, error)) (string, error) {
	original := s.stored
	defer func() { s.stored = original }()

	s.stored = s.newest()
	s.stored.Definition = s.replaceHardware(s.stored.Definition)
	text, err := build(ctx)
	if err != nil {
		return "", err
	}
	return withoutFiles(s.withNotes(text), s.replaced)
}

func (s *starter) replaceHardware(text string) string {
	text, changes := s.options.Replace.apply(text)
	for _, change := range changes {
		s.warn("the plan gives it %s", change)
	}
	return text
}

// The refusals of a definition that a plan's settings can get past.
var (
	errLacksCPU    = errors.New("cannot provide its CPU")
	errMachineType = errors.New("machine type")
)

// withWayPast adds advice to an error that refuses a guest's definition. The advice says how to start the guest all the
// same: with edited XML, or with another CPU or machine type in a plan. Errors that the advice would not help are
// returned unchanged.
func (s *starter) withWayPast(err error) error {
	code := fault.CodeOf(err)
	if err == nil || code == fault.Exists || code == fault.Timeout { // no other definition would help
		return err
	}
	if s.options.Own != nil || s.options.Draft { // the operator follows that advice already
		return err
	}

	command := []string{"guest", "start", s.dir.name.String(), "--print-xml"}
	if s.dir.isDrill() {
		command[2] = s.dir.ClonedFrom.Name // in place of the drill's clone
	}
	if s.options.Backup != "" {
		command = append(command, "--backup", s.options.Backup, "--gateway", s.host.Gateway)
	}
	setting := ""
	switch text := err.Error(); { // libvirt has no codes for these
	case errors.Is(err, errLacksCPU), strings.Contains(text, "CPU"):
		setting = "choose another CPU with sites.SITE.cpus in a plan, or "
	case errors.Is(err, errMachineType), strings.Contains(text, "machine type"):
		setting = "choose another machine type with sites.SITE.machines in a plan, or "
	}
	return prose.Errorf("%w; to get past this, %sedit what `%s` prints at that host, and start the guest with --xml FILE",
		err, setting, hints.Command(command...))
}
