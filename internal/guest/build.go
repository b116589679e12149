package guest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"slices"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/device"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// label returns the label that the guest gets at this host.
func (s *starter) label() Label {
	return Label{
		Directory: s.dir.name.String(),
		Gateway:   s.host.gateway(s.local.label()),
		UUID:      s.result.UUID,
		Drill:     s.options.Drill,
		Backup:    s.options.Backup,
	}
}

// build returns the guest's libvirt XML for this host, and changes nothing. It filters the definition in the guest's
// record, which is not trusted, and adds the host's disks, firmware and networks. With s.lenient, which is set for a
// draft that the operator will edit, the checks do not stop it.
func (s *starter) build(ctx context.Context) (string, error) {
	stored, err := definition.Parse(withPolicy(s.stored.Definition, ""))
	if err != nil {
		return "", err
	}
	if err := s.dir.checkDisks(s.stored); err != nil && !s.lenient {
		return "", err
	}
	if err := s.checkFirmwareIsFree(ctx, stored); err != nil && !s.lenient {
		return "", err
	}
	if err := checkLeftovers(ctx, s.host.Conn.Files(), stored, s.result, s.local.domain); err != nil && !s.lenient {
		return "", err
	}
	if err := s.checkStateIsStored(stored); err != nil && !s.lenient {
		return "", err
	}

	version, err := s.host.Conn.Version(ctx)
	if err != nil {
		return "", err
	}
	o := definition.Options{
		Name:      s.result.Name,
		UUID:      s.result.UUID,
		Metadata:  s.label().XML() + s.options.Metadata,
		Variables: s.stored.Firmware.NVRAM,
		Disks:     s.sources(s.stored.Disks, s.stored.Definition, s.label(), version),
		Libvirt:   uint64(version),
	}
	if o.Capabilities, err = s.capabilities(ctx, stored); err != nil {
		return "", err
	}
	if o.Loaders, err = s.loaders(ctx, stored, o.Capabilities); err != nil {
		return "", err
	}
	if o.Networks, err = s.networks(ctx, stored); err != nil {
		return "", err
	}

	built, err := s.buildStored(stored, &o)
	if err != nil {
		return "", err
	}
	if s.isCopy && !s.options.KeepMACs {
		built.XML = withOwnMACs(built, stored.Interfaces)
	}
	s.result.Omitted = built.Omitted

	if s.local.handle != nil && !s.exact { // the host has an earlier definition, which o now describes
		earlier := s.local.label()
		o.Metadata = earlier.XML()
		o.Disks = s.sources(s.local.disks(earlier), s.local.text, earlier, version)
		// The stored definition may come from an older libvirt, and lack the elements that this version did not know.
		// Build the earlier definition for that version too, so that those elements do not count as removed on purpose.
		o.Libvirt = stored.Libvirt(o.Libvirt)
		built.XML, err = s.keepLocalParts(ctx, built.XML, o)
	}
	return withPolicy(built.XML, s.permits.policy(s.label())), err
}

// buildStored builds the host's XML from the stored definition. If that fails for a draft (s.lenient), which the
// operator will edit anyway, it removes the guest's UEFI variables from o and tries again, so that the host's firmware
// need not fit them.
func (s *starter) buildStored(stored *definition.Definition, o *definition.Options) (definition.Domain, error) {
	built, err := stored.Build(*o)
	if err == nil || !s.lenient || len(o.Variables) == 0 {
		return built, err
	}
	s.warn("name a <loader> that fits the guest's UEFI variables, or it may not boot")
	o.Variables = nil
	return stored.Build(*o)
}

// keepLocalParts returns the XML for a guest that this host has defined before. built is the XML from the guest's
// record, and o describes the host's earlier definition. That definition is filtered and built in the same way, so the
// two results differ only in what has changed at other hosts. Only those changes are applied to the earlier definition.
// The rest stays, even what the filter would remove, because it is the work of this host's administrator.
func (s *starter) keepLocalParts(ctx context.Context, built string, o definition.Options) (string, error) {
	text, err := s.local.handle.XML(ctx, hypervisor.Inactive|hypervisor.Secure)
	if err != nil {
		return "", err
	}
	local, err := definition.Parse(withPolicy(s.local.text, ""))
	if err != nil {
		return "", err
	}

	o.Networks = map[string]definition.Network{}
	for _, card := range local.Interfaces {
		o.Networks[card.Network.Name] = card.Network
	}
	if !local.Fits(o) && s.stored.Definition != s.local.text {
		o.Variables = nil // the guest has got other firmware elsewhere, so its <os> must count as changed
	}
	base, err := local.Build(o)
	if err != nil {
		return "", err
	}

	merged, replaced, err := merge(withPolicy(text, ""), base.XML, built)
	if len(replaced) > 0 && len(base.Omitted) > 0 {
		s.warn("these parts of this host's earlier definition are replaced as a whole: %s", strings.Join(replaced, ", "))
	}
	s.result.Omitted = slices.DeleteFunc(s.result.Omitted, func(part string) bool { return slices.Contains(base.Omitted, part) })
	return merged, err
}

// loaders returns the sizes of the host's UEFI firmware files, and of the one that its earlier definition names. It
// returns none if the guest has no stored variables that a firmware must fit.
func (s *starter) loaders(
	ctx context.Context, stored *definition.Definition, host *libvirtxml.DomainCaps,
) (sizes map[string]uint64, _ error) {
	if !stored.UEFI || len(s.stored.Firmware.NVRAM) == 0 {
		return sizes, nil
	}
	files := definition.Loaders(host)
	if local, err := definition.Parse(s.local.text); err == nil && local.UEFI && local.Loader() != "" {
		files = append(files, local.Loader())
	}
	return s.host.Conn.Files().Sizes(ctx, files)
}

// checkStateIsStored handles a guest whose TPM state or UEFI variables are of a kind that its record cannot hold, so
// that the guest would lack them at this host. A dry run or a drill then fails. A real start only warns, because the
// guest may well run without that state.
func (s *starter) checkStateIsStored(stored *definition.Definition) error {
	if stored.Unstored == "" {
		return nil
	}
	if local, err := definition.Parse(s.local.text); err == nil && local.Unstored == stored.Unstored {
		return nil // this host has that state
	}
	const lacks = "%s lacks some of its firmware's state at this host, because %s"
	if s.options.DryRun || s.options.Drill {
		return fault.New(fault.NotReady, lacks, s.stored.Name, stored.Unstored)
	}
	s.warn(lacks, s.stored.Name, stored.Unstored)
	return nil
}

// checkFirmwareIsFree fails if another domain of the host uses the file of UEFI variables (NVRAM) that the guest would
// get. The file is named after the domain, and a renamed domain keeps its file. So a name that is free can still select
// another domain's file.
func (s *starter) checkFirmwareIsFree(ctx context.Context, stored *definition.Definition) error {
	if !stored.UEFI {
		return nil
	}
	domains, err := s.host.domains(ctx)
	for _, d := range domains {
		if d.UUID != s.result.UUID && strings.Contains(d.nvramFile(), "/"+s.result.Name+"_VARS.") {
			return fault.New(fault.Exists, "the domain %s uses the file %s: choose another name for the guest with --name",
				d.Name, d.nvramFile())
		}
	}
	return err
}

// sources returns how each disk that has an image is attached at this host, by the disk's target, such as vda. like is
// the XML of an earlier definition. If it used mapped block devices, the disks get such devices again, and otherwise
// they use NBD. A guest on a backup always uses NBD, and so does a drill, which is too short to need mapped devices.
func (s *starter) sources(disks []record.Disk, like string, l Label, version hypervisor.Version) map[string]definition.Source {
	sources := map[string]definition.Source{}
	was, err := parseDomain(like)
	hadDevices := err == nil && len(was.devices()) > 0
	mapped := hadDevices && !l.Drill && l.Backup == ""
	for _, disk := range disks {
		switch {
		case disk.Image == "":
		case mapped:
			sources[disk.Target] = definition.Source{Device: device.LinksDefault + "/" + s.dir.name.Join(disk.Image)}
		default:
			sources[disk.Target] = definition.Source{
				Export: l.export(s.dir.name, disk.Image), Socket: l.Gateway, Reconnect: version.ReconnectsNBD(),
			}
		}
	}
	return sources
}

// capabilities returns what the host's libvirt offers for the definition's architecture and machine type, and fails if
// the host cannot run them. A draft (s.lenient) does not fail: it gets the capabilities of a similar machine type, or
// nil.
func (s *starter) capabilities(ctx context.Context, d *definition.Definition) (*libvirtxml.DomainCaps, error) {
	caps, err := s.host.Conn.DomainCapabilities(ctx, hypervisor.Platform{Type: d.Type, Arch: d.Arch, Machine: d.Machine})
	if err != nil && s.lenient {
		return s.nearestCapabilities(ctx, d), nil
	}
	if err != nil {
		return nil, fmt.Errorf("the host %s cannot run a %s guest of the %w %s: %w", s.result.Host, d.Type, errMachineType, d.Machine, err)
	}
	return caps, nil
}

// networks chooses a virtual network or a bridge of the host for each network that the definition names. The result's
// keys are the names in the definition. A network that the host lacks or has not started is an error, except in a draft
// (s.lenient), which the operator will edit.
func (s *starter) networks(ctx context.Context, d *definition.Definition) (map[string]definition.Network, error) {
	virtual, err := s.host.Conn.Networks(ctx)
	if err != nil {
		return nil, err
	}
	devices, err := s.host.Conn.Interfaces(ctx)
	// Not every libvirt can list the host's devices. A bridge is then assumed to exist, and the start fails if it does not.
	listed := err == nil

	chosen := map[string]definition.Network{}
	for _, card := range d.Interfaces {
		from := card.Network
		to, mapped := s.options.Networks[from.Name]
		to.Name = cmp.Or(to.Name, from.Name)
		network, isVirtual := lists.Find(virtual, func(n hypervisor.Network) bool { return n.Name == to.Name })
		wantsBridge := mapped || from.Kind == definition.Bridge
		mayHaveDevice := !listed || slices.Contains(devices, to.Name)
		switch {
		case to.Kind != "": // the options have chosen the kind
		case isVirtual && !network.Active && !s.lenient:
			return nil, fault.New(fault.NotReady, "the network %q of the host %s is not started: run `%s` there",
				to.Name, s.result.Host, prose.Words("virsh", "net-start", to.Name))
		case isVirtual:
			to.Kind = definition.Virtual
		case wantsBridge && mayHaveDevice:
			to.Kind = definition.Bridge
		case s.lenient && from.Kind == definition.Bridge:
			to.Kind = definition.Bridge
		case s.lenient:
			to.Kind = definition.Virtual
		default: // also for macvtap, because a stored definition may not choose a device of the host
			return nil, fault.New(fault.NotFound, "the host %s has no network %q: map the guest's network %q to one that it has, with --network OLD=NEW or in the plan",
				s.result.Host, to.Name, from.Name)
		}
		chosen[from.Name] = to
	}
	return chosen, nil
}

// withOwnMACs returns the XML of a cloned guest, with new MAC addresses for its network cards. It derives the addresses
// from the clone's UUID, so that a repeated start chooses the same addresses.
func withOwnMACs(built definition.Domain, cards []definition.Interface) string {
	var pairs []string
	for _, card := range cards {
		if card.MAC != "" {
			sum := sha256.Sum256([]byte(built.UUID + card.MAC))
			own := net.HardwareAddr{0x52, 0x54, 0, sum[0], sum[1], sum[2]}
			pairs = append(pairs, "address='"+card.MAC+"'", "address='"+own.String()+"'")
		}
	}
	return strings.NewReplacer(pairs...).Replace(built.XML)
}
