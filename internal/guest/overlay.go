package guest

import (
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/hints"
)

// withoutOverlays puts the record's images in place of the overlays on them, as from an external snapshot. At the
// permitted host such an overlay has the latest writes, so it is no replacement, unless the guest runs without it.
func (d domain) withoutOverlays(r record.Record, live domain) domain {
	d.Disks = slices.Clone(d.Disks)
	for i, k := range d.Disks {
		for link := k.Backing; link != nil; link = link.Next {
			image := link.Source.imageIn(d.label())
			same := func(other record.Disk) bool { return other.Image == image }
			inRecord := image != "" && slices.ContainsFunc(r.Disks, same)
			if inRecord && !slices.ContainsFunc(live.disks(live.label()), same) {
				d.Disks[i].Source = link.Source
			}
		}
	}
	return d
}

// CheckOverlays fails if a protected domain has an overlay on an image. It would still need that image after its
// protection has ended, when the operator may remove it.
func CheckOverlays(ctx context.Context, handle *hypervisor.Domain) error {
	d, err := inspect(ctx, handle)
	if err != nil {
		return err
	}
	live, err := d.running(ctx)
	dir := d.label().Directory
	for _, k := range slices.Concat(d.Disks, live.Disks) {
		for link := k.Backing; link != nil; link = link.Next {
			if image := link.Source.imageIn(d.label()); image != "" {
				return fault.New(fault.Busy, "the disk %s of %s is an overlay that needs %s/%s: first merge the two with `%s`",
					k.Target.Dev, d.Name, dir, image, hints.Command("guest", "protect", d.Name, dir))
			}
		}
	}
	return err
}
