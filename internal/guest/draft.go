package guest

import (
	"context"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

// dryRun checks whether the host could start the guest. With [StartOptions.Draft], a failed check is only a warning,
// and the result still gets a definition for the operator to edit. That draft passes through the same filter as any
// stored definition, because it is trusted when the operator hands it back.
func (s *starter) dryRun(ctx context.Context) error {
	refusal := s.check(ctx)
	if refusal == nil || !s.options.Draft {
		return refusal
	}
	if s.result.XML == "" {
		s.lenient = true
		if s.permits == nil { // the check failed before it had read them
			s.permits = &permits{}
		}
		if _, err := s.nextDefinition(ctx); err != nil {
			return err
		}
	}
	s.warn("as it is, this definition fails the check: %v", refusal)
	return nil
}

// nearestCapabilities is for a draft of a definition whose machine type the host lacks. It returns the capabilities of
// the host's newest machine type of the same family, such as q35. Their emulator and firmware will suit the type that
// the operator then writes into the draft. It returns nil if the host has no type of that family.
func (s *starter) nearestCapabilities(ctx context.Context, d *definition.Definition) *libvirtxml.DomainCaps {
	family, _, _ := strings.Cut(d.Machine, "-")
	if strings.Contains(d.Machine, "q35") {
		family = "q35"
	}
	for _, kind := range []string{d.Type, ""} {
		platform := hypervisor.Platform{Type: kind, Arch: d.Arch, Machine: family}
		if caps, err := s.host.Conn.DomainCapabilities(ctx, platform); err == nil {
			return caps
		}
	}
	return nil
}
