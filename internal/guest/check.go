package guest

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

// check is the dry run of a start: it fails if the host could not start the guest, and changes nothing. It also looks
// whether the host has Tidemark's libvirt hook.
func (s *starter) check(ctx context.Context) error {
	if err := s.identify(ctx); err != nil {
		return err
	}
	text, err := s.nextDefinition(ctx)
	if err != nil {
		return err
	}
	leftAlone := s.atHome() && s.active() // a start does not define such a guest again
	if !leftAlone {
		if err := s.validate(ctx, text); errors.Is(err, hypervisor.ErrUnreachable) {
			return err
		} else if err != nil {
			return s.withWayPast(err)
		}
	}

	hooks, err := s.host.Conn.Files().List(ctx, path.Dir(HookFile))
	if vfs.IgnoreMissing(err) != nil || slices.Contains(hooks, path.Base(HookFile)) {
		return err
	}
	return s.withoutHook()
}

// validate finds what would keep the host from starting a definition.
func (s *starter) validate(ctx context.Context, text string) error {
	// Only an operator's XML can fail to parse here, and libvirt validates that XML below.
	if d, err := definition.Parse(text); err == nil {
		if err := s.host.checkCPU(ctx, d); err != nil {
			return fault.New(fault.NotReady, "the host %s %w: %w", s.result.Host, errLacksCPU, err)
		}
	}

	n, err := s.needsOf(text)
	if err != nil {
		return err
	}
	has, err := s.supplies(ctx, n.hasFilters())
	if err != nil {
		return err
	}
	if missing := has.missing(n); len(missing) > 0 {
		return fault.New(fault.NotFound, "the host %s lacks %s", s.result.Host, strings.Join(missing, ", and "))
	}

	if err := s.host.Conn.Validate(ctx, text); err != nil {
		return fault.New(fault.NotReady, "libvirt at the host %s refuses its definition: %w", s.result.Host, err)
	}
	for _, d := range n.Devices.All {
		if d.XMLName.Local == "hostdev" && d.file() == "" {
			s.warn("it uses a %s device of the host %s, which was not looked for", d.Type, s.result.Host)
		}
	}
	return nil
}

func (n needs) hasFilters() bool {
	return slices.ContainsFunc(n.Devices.All, func(d neededDevice) bool { return d.Filter.Name != "" })
}

// needsOf returns the parts of a domain's XML that name files, devices or networks that the host must have. It leaves
// out what Tidemark's hook or a drill will provide before the guest starts.
func (s *starter) needsOf(text string) (n needs, err error) {
	err = xml.Unmarshal([]byte(text), &n)
	if len(s.stored.Firmware.NVRAM) > 0 { // the hook writes the file, so libvirt copies no template
		n.NVRAM.Template = ""
	}
	for _, to := range s.options.Networks {
		if to.Filter != "" { // a drill makes its isolated networks after its dry runs
			n.Devices.All = slices.DeleteFunc(n.Devices.All, func(d neededDevice) bool { return d.Source.Network == to.Name })
		}
	}
	return n, err
}

// checkPortGroups fails if a network card in the domain's XML names a port group that the host's network lacks. It is
// the only check of a dry run that a real start repeats. libvirt refuses everything else that is missing, but it
// ignores an unknown port group, which puts the guest into another VLAN.
func (s *starter) checkPortGroups(ctx context.Context, text string) error {
	n, err := s.needsOf(text)
	// A host that has the guest's current definition is not checked, because `virsh start` would start the guest there too.
	if err != nil || s.atHome() {
		return err
	}
	has, err := s.supplies(ctx, false)
	if err != nil {
		return err
	}
	for _, card := range n.Devices.All {
		switch missing := has.missingPortGroup(card); {
		case missing == "":
		case s.stored.Permit.Host == s.result.Host:
			// The guest last ran at this host. Only warn, so that a move that has failed can start it here again.
			s.warn("the host %s lacks %s, so the guest may be in the wrong VLAN", s.result.Host, missing)
		default:
			return s.withWayPast(fault.New(fault.NotFound, "the host %s lacks %s", s.result.Host, missing))
		}
	}
	return nil
}

func (s *starter) supplies(ctx context.Context, withFilters bool) (supplies, error) {
	return s.host.supplies(ctx, withFilters, func(file string, err error) {
		s.warn("it is not known whether the host %s has %s: %v", s.result.Host, file, err)
	})
}

// supplies returns what the host offers to guests: its libvirt version, its networks, and a function that reports
// whether a file is missing. That function calls unknown for each file that it cannot look for. The network filters are
// read only if withFilters is set, because a host need not run their daemon.
func (h Host) supplies(ctx context.Context, withFilters bool, unknown func(file string, _ error)) (has supplies, err error) {
	has.lacks = func(file string) bool {
		lacks, err := h.Conn.Lacks(ctx, file)
		// An error does not fail the check. libvirt also gives one for an existing folder that has a stopped storage pool.
		if err != nil {
			unknown(file, err)
		}
		return lacks
	}
	if has.version, err = h.Conn.Version(ctx); err != nil {
		return has, err
	}
	if has.networks, err = h.Conn.Networks(ctx); err != nil || !withFilters {
		return has, err
	}
	has.filters, err = h.Conn.FilterIncludes(ctx)
	return has, err
}

// checkCPU fails if the host cannot provide the CPU model that a definition names.
func (h Host) checkCPU(ctx context.Context, d *definition.Definition) error {
	cpu := d.CPU
	namesModel := cpu != nil && cpu.Model != nil && cpu.Model.Value != ""
	if !namesModel || cmp.Or(cpu.Mode, "custom") != "custom" {
		return nil
	}
	platform := hypervisor.Platform{Type: d.Type, Arch: d.Arch, Machine: d.Machine}
	if cpu.Check != "none" {
		text, err := cpu.Marshal()
		if err != nil {
			return err
		}
		return h.Conn.CompareCPU(ctx, platform, text)
	}

	// With check='none' the guest starts without the features that the host lacks, if qemu knows the model.
	caps, err := h.Conn.DomainCapabilities(ctx, platform)
	if err != nil || caps.CPU == nil {
		return err
	}
	for _, mode := range caps.CPU.Modes {
		for _, model := range mode.Models {
			if model.Name == cpu.Model.Value {
				return nil
			}
		}
	}
	return fmt.Errorf("the model %q is unknown there", cpu.Model.Value)
}

// withoutHook handles a start at a host that lacks Tidemark's libvirt hook. It fails if the guest's record has UEFI
// variables or TPM state, because only the hook installs them. Otherwise it warns that nothing keeps this host from
// starting the guest while the guest runs elsewhere.
func (s *starter) withoutHook() error {
	const remedy = "install it as " + HookFile + ", and restart libvirt's daemon"
	if f := s.stored.Firmware; len(f.NVRAM)+len(f.TPM) > 0 {
		return fault.New(fault.NotReady, "the host %s does not run Tidemark's hook, which gives %s its UEFI variables and TPM state: %s", s.result.Host, s.result.Name, remedy)
	}
	s.result.HookWarning = fmt.Sprintf("the host %s does not run Tidemark's hook, so it could start %s while that runs elsewhere: %s", s.result.Host, s.result.Name, remedy)
	s.warn("%s", s.result.HookWarning)
	return nil
}
