package guest

import (
	"context"
	"encoding/xml"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// Choice is what an operator has decided about disks outside a guest's directory, by their targets.
type Choice struct {
	Skip    []string // these stay where they are
	Include []string // these move in, although they were skipped or have replaced an image
}

func (d domain) disk(target string) (domainDisk, bool) {
	return lists.Find(d.Disks, func(k domainDisk) bool { return k.Target.Dev == target })
}

// skips reports whether the operator has excluded the disk k from protection. The exclusion names a target and a
// source, so it does not cover another disk that was later attached at the same target.
func (d domain) skips(k domainDisk) bool {
	source, found := parseNotes(d.Metadata.Label.Skipped)[k.Target.Dev]
	return found && source == k.Source.location() && k.Source.imageIn(d.label()) == ""
}

// skipped lists the disks that the operator has excluded from protection, as the domain's label records them. It
// includes excluded disks that the domain lacks here, because they have stayed at another host.
func (d domain) skipped() (all []record.Skip) {
	noted := parseNotes(d.Metadata.Label.Skipped)
	for _, target := range slices.Sorted(maps.Keys(noted)) {
		if k, found := d.disk(target); !found || d.skips(k) {
			all = append(all, record.Skip{Target: target, Source: noted[target]})
		}
	}
	return all
}

// Skips returns the disks that would be excluded from a domain's protection after the operator's choice, including
// those that were excluded before. l is the label that the domain has or will get. Skips changes nothing.
func (c Choice) Skips(ctx context.Context, handle *hypervisor.Domain, l Label) ([]record.Skip, error) {
	next, err := describe(ctx, handle, hypervisor.Inactive)
	if err != nil {
		return nil, err
	}
	live, err := describe(ctx, handle, hypervisor.Live)
	if err != nil {
		return nil, err
	}
	return c.apply(next, live, l)
}

// apply returns the disks that are excluded from protection after the operator's choice, or fails if the choice is
// invalid. next is the domain's definition for its next start, live is the domain as it runs, and l is the label that
// the domain has or will get.
func (c Choice) apply(next, live domain, l Label) ([]record.Skip, error) {
	next.Metadata.Label = next.notedLabel(l)
	next.Disks = slices.Concat(next.Disks, live.Disks)
	skips := parseNotes(next.Metadata.Label.Skipped)
	for _, target := range slices.Concat(c.Skip, c.Include) {
		k, found := next.disk(target)
		_, skipped := parseNotes(next.Metadata.Label.Skipped)[target]
		include := slices.Contains(c.Include, target)
		switch {
		case !found && !skipped:
			return nil, fault.New(fault.NotFound, "%s has no disk %q: `virsh domblklist` shows the targets", next.Name, target)
		case include && slices.Contains(c.Skip, target):
			return nil, fault.New(fault.Usage, "give %s either to --skip or to --include", target)
		case k.removable():
			return nil, fault.New(fault.Usage, "%s is a drive for removable media, which are never copied: do not name it", target)
		case include:
			delete(skips, target)
		case k.Source.imageIn(l) != "":
			return nil, fault.New(fault.Usage, "%s is already in %s, and only a disk outside can be skipped: `guest release` moves the disks out", target, l.Directory)
		case found:
			skips[target] = k.Source.location()
		}
	}

	next.Metadata.Label.Skipped = skips.String()
	all := next.skipped()
	for _, skip := range all {
		if k, found := live.disk(skip.Target); found && !next.skips(k) {
			return nil, fault.New(fault.Busy, "%s is %s now, but %s at the next start: correct the definition, or shut the guest down",
				skip.Target, k.Source.location(), skip.Source)
		}
	}
	return all, nil
}

// SetSkips replaces the list of disks that are excluded from a domain's protection: first in the domain's label, and
// then in the guest's record.
func SetSkips(ctx context.Context, site Site, host Host, handle *hypervisor.Domain, name events.DirectoryName, all []record.Skip) error {
	d, err := describe(ctx, handle, hypervisor.Inactive)
	if err != nil {
		return err
	}
	if len(all) == 0 && d.Metadata.Label.Skipped == "" {
		return nil
	}
	l := d.notedLabel(d.label())
	l.Skipped = skipNotes(all).String()
	if err := setLabel(ctx, handle, l); err != nil {
		return err
	}
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	return dir.update(ctx, host, handle, func(r *record.Record) {
		r.Skipped = all
		// The record gives up an image that a skipped disk has replaced.
		r.Disks = slices.DeleteFunc(slices.Clone(r.Disks), func(k record.Disk) bool { return r.Skips(k.Target) })
	})
}

func skipNotes(all []record.Skip) notes {
	n := notes{}
	for _, skip := range all {
		n[skip.Target] = skip.Source
	}
	return n
}

// reportSkips warns of each disk that the operator has excluded from protection, and lists those disks in the start's
// result. text is the XML with which the guest starts.
func (s *starter) reportSkips(text string) {
	d, _ := parseDomain(text) // libvirt refuses what cannot be read
	s.result.Skipped = d.skipped()
	for _, skip := range s.result.Skipped {
		if _, attached := d.disk(skip.Target); attached {
			s.warn("%s is skipped on purpose, and is attached as this host has it: it is stale if %s has since run elsewhere or gone back in time", skip, s.result.Name)
		} else {
			s.warn("%s is skipped on purpose: at this host, %s starts without it", skip, s.result.Name)
		}
	}
}

// withFreeSlots returns a domain's XML without the PCI address of an unprotected (skipped) disk, if another device has
// the same address. libvirt then chooses a free address. The clash arises because the disk stays at this host, so a
// device that is added at another host can take its address.
func withFreeSlots(text string) string {
	d, err := parseDomain(text)
	var all struct {
		Devices struct {
			Each []struct {
				Address address `xml:"address"`
			} `xml:",any"`
		} `xml:"devices"`
	}
	if err != nil || xml.Unmarshal([]byte(text), &all) != nil {
		return text
	}

	users := map[address]int{} // how many devices have each address
	for _, device := range all.Devices.Each {
		users[device.Address]++
	}
	return d.editDisks("address", func(k domainDisk, tag string) string {
		if d.skips(k) && k.Address.Type == "pci" && users[k.Address] > 1 {
			for _, name := range []string{"domain", "bus", "slot", "function"} {
				tag = withAttribute(tag, name, "")
			}
		}
		return tag
	})
}
