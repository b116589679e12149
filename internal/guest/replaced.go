package guest

import (
	"context"
	"html"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/hints"
)

// replacements returns the targets, such as vda, at which a definition has other disks in place of the images in the
// guest's record. Those disks are most likely the outdated files from before the protection. A disk that was only added
// does not count. Neither does a disk that the guest is already running on, because that disk has the latest writes.
// live is the running domain, or zero.
func (d domain) replacements(r record.Record, live domain) (targets []string) {
	if !d.lasting() || r.Phase != record.Protected || d.Metadata.Move.Stage != "" {
		return nil
	}

	// lost has the record's images that the definition no longer names.
	disks := d.disks(d.label())
	lost := slices.DeleteFunc(slices.Clone(r.Disks), func(was record.Disk) bool {
		return !hasImage(was) || slices.ContainsFunc(disks, func(k record.Disk) bool { return k.Image == was.Image })
	})
	allLost := len(lost) > 0 && !slices.ContainsFunc(disks, hasImage)

	for _, k := range d.Disks {
		target := k.Target.Dev
		isImage := k.Source.imageIn(d.label()) != ""
		now, attached := live.disk(target)
		runsOnOtherDisk := attached && now.Source.imageIn(live.label()) == ""
		if k.removable() || isImage || runsOnOtherDisk {
			continue
		}
		// A disk at the target of a lost image counts even if the label excludes it from protection, because old XML
		// can also bring back an old exclusion. If all images are lost, a disk at any other target counts too, unless
		// it is known to be unprotected.
		atLostTarget := slices.ContainsFunc(lost, func(was record.Disk) bool { return was.Target == target })
		knownOutside := d.skips(k) || slices.Contains(r.Unprotected(), target)
		if atLostTarget || (allLost && !knownOutside) {
			targets = append(targets, target)
		}
	}
	return targets
}

func hasImage(k record.Disk) bool { return k.Image != "" }

// running describes the domain as it runs, and is zero if it does not.
func (d defined) running(ctx context.Context) (domain, error) {
	if d.handle == nil || !d.state.Active() {
		return domain{}, nil
	}
	return describe(ctx, d.handle, hypervisor.Live)
}

// replaced returns the targets at which the domain has other disks in place of the images in the record r. It is for
// the host with the permit, where an overlay on an image has the latest writes, and so counts as that image.
func (d defined) replaced(ctx context.Context, r record.Record) ([]string, error) {
	live, err := d.running(ctx)
	return d.withoutOverlays(r, live).replacements(r, live), err
}

// refuseReplacements returns the error for a domain that has other disks in place of its images at the given targets,
// with advice for the operator. It returns nil if targets is empty.
func (d domain) refuseReplacements(targets []string) error {
	if len(targets) == 0 {
		return nil
	}
	dir, list := d.label().Directory, strings.Join(targets, ",")
	leave := prose.Text("--skip in place of --include leaves them out")
	if !slices.ContainsFunc(d.disks(d.label()), hasImage) {
		leave = "`" + hints.Command("guest", "retire", dir) + "` ends the protection"
	}
	return fault.New(fault.Busy, "%s was redefined with other disks at %s, which may lack all that it has written to %s: `%s` puts it back on its images. "+
		"To use the other disks on purpose, `%s` moves them in, and %s",
		d.Name, list, dir, hints.Command("guest", "start", dir), hints.Command("guest", "protect", d.Name, dir, "--include", list), leave)
}

// CheckReplacements fails if a domain has other disks in place of the record's images, unless the choice names them.
func (c Choice) CheckReplacements(ctx context.Context, handle *hypervisor.Domain, r record.Record) error {
	d, err := inspect(ctx, handle)
	if err != nil {
		return err
	}
	targets, err := d.replaced(ctx, r)
	if err != nil {
		return err
	}
	named := slices.Concat(c.Skip, c.Include)
	unnamed := slices.DeleteFunc(targets, func(target string) bool { return slices.Contains(named, target) })
	return d.refuseReplacements(unnamed)
}

// findReplacements notes the targets at which the host's earlier definition has other disks in place of images, and warns
// that the start puts the guest back on its images.
func (s *starter) findReplacements(ctx context.Context) error {
	live, err := s.local.running(ctx)
	d := s.local.domain
	// An overlay on an image has the guest's latest writes only at the host with the permit. At any other host it may be
	// outdated, because the guest may since have run elsewhere and written to the image.
	if s.permitted() {
		d = d.withoutOverlays(s.stored, live)
	}
	s.replaced = d.replacements(s.stored, live)
	switch targets := strings.Join(s.replaced, ","); {
	case targets == "", s.options.Own != nil:
	case s.permitted():
		s.warn("%s was redefined with other disks at %s, and gets its stored definition and the disks of %s again",
			s.local.Name, targets, s.dir.name)
	default:
		s.warn("this host's earlier definition of %s has other disks at %s, which the disks of %s replace",
			s.local.Name, targets, s.dir.name)
	}
	return err
}

// reportDetached warns of each unprotected disk that the host's earlier definition of the guest has, and that text, the
// new definition, lacks.
func (s *starter) reportDetached(text string) {
	next, _ := parseDomain(text) // if the XML is malformed, libvirt reports that later
	for _, k := range s.local.Disks {
		file := k.Source.location()
		stays := slices.ContainsFunc(next.Disks, func(n domainDisk) bool { return n.Source.location() == file })
		isImage := k.Source.imageIn(s.local.label()) != ""
		if !stays && !k.removable() && !isImage {
			s.warn("%s is detached from %s, but not deleted: %s starts without what was written only there",
				file, k.Target.Dev, s.local.Name)
		}
	}
}

// withoutFiles returns a domain's XML without the disks at the given targets, except those that are images in the
// guest's directory. The removed disks had replaced images and may be outdated, so the guest must not be able to boot
// from them.
func withoutFiles(text string, targets []string) (string, error) {
	d, _ := parseDomain(text) // if the XML is malformed, libvirt reports that later
	var disks strings.Builder
	for _, target := range targets {
		if k, found := d.disk(target); found && k.Source.imageIn(d.label()) == "" {
			disks.WriteString("<disk><target dev='" + html.EscapeString(target) + "'/></disk>")
		}
	}
	if disks.Len() == 0 {
		return text, nil
	}
	// merge removes from text what its base has and its changed side lacks.
	text, _, err := merge(text, "<domain><devices>"+disks.String()+"</devices></domain>", "<domain><devices></devices></domain>")
	return text, err
}
