package guest

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/hints"
)

// withoutOverlays returns the domain with some disks' sources replaced. If a disk is an overlay on one of the record's
// images, as after an external snapshot, the result shows that image as the disk's source. At the host with the permit,
// such an overlay has the guest's latest writes, so it must not be mistaken for an outdated disk that has replaced the
// image. live is the running domain. If it uses the image directly, the overlay is not replaced.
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

// CheckOverlays fails if a disk of a protected domain is an overlay whose backing chain includes one of the guest's
// images. The domain would still need that image after the protection has ended, when the operator may remove the
// image.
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

// imageUse is how a guest used an image when it last stopped at this host.
type imageUse struct {
	// Since and Until are when the guest stopped, or else the first and the last of the times at which the overlays above the
	// image were last written. An overlay that is older than Since is stale.
	Since time.Time `json:"since"`
	Until time.Time `json:"until"`
	// Version is that of the image's content under an overlay, if the gateway has told it.
	Version string `json:"version,omitempty"`
}

// overlaysWritten returns, by the name of the image under them, when the domain's overlay files were last written, from the
// top one down.
func (h *hook) overlaysWritten() map[string][]time.Time {
	written := map[string][]time.Time{}
	for _, k := range h.domain.Disks {
		var times []time.Time
		for above, link := k.Source, k.Backing; link != nil && k.Source.File != ""; above, link = link.Source, link.Next {
			if info, err := os.Stat(h.files.path(above.File)); err == nil && above.File != "" {
				times = append(times, info.ModTime())
			}
			if name, _ := link.Source.export(); len(times) > 0 && link.Source.imageIn(h.domain.label()) != "" {
				written[name.String()] = times
			}
		}
	}
	return written
}

// imageUses reads the note of [hook.noteOverlays]. A note that cannot be read knows of no image.
func (h *hook) imageUses() map[string]imageUse {
	uses := map[string]imageUse{}
	if text, err := os.ReadFile(h.files.path(h.permits.noteFile(overlaysNote))); err != nil || json.Unmarshal(text, &uses) != nil {
		return map[string]imageUse{}
	}
	return uses
}

// noteOverlays stores how a guest that has stopped has used its images. An overlay holds only the differences from its image,
// so it makes a corrupt disk once that has changed.
func (h *hook) noteOverlays(ctx context.Context) error {
	if !h.domain.lasting() {
		return nil
	}
	uses := h.imageUses()
	now := time.Now()
	for _, k := range h.domain.Disks {
		if name, _ := k.Source.export(); k.Source.imageIn(h.domain.label()) != "" {
			uses[name.String()] = imageUse{Since: now, Until: now}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	for image, written := range h.overlaysWritten() {
		version, err := h.version(ctx, h.domain.label().Gateway, image)
		if err != nil {
			version = "" // the time alone still tells an older overlay
		}
		slices.SortFunc(written, time.Time.Compare)
		uses[image] = imageUse{Since: written[0], Until: written[len(written)-1], Version: version}
	}
	text, _ := json.Marshal(uses) // plain data always encode
	return h.files.write(h.permits.noteFile(overlaysNote), text)
}

// checkOverlays fails if the image under one of the domain's overlays has changed since that was last written.
func (h *hook) checkOverlays(ctx context.Context) error {
	uses := h.imageUses()
	for image, written := range h.overlaysWritten() {
		last := uses[image]
		stale := written[0].Before(last.Since)
		if !stale && !written[0].After(last.Until) && last.Version != "" {
			version, err := h.version(ctx, h.domain.label().Gateway, image)
			if err != nil {
				return h.unserved(err)
			}
			stale = version != last.Version
		}
		if stale {
			h.obstacle = "the image under one of its overlays has changed"
			return fault.New(fault.Busy, "%s has changed since its overlay in %s was last written, and the two make a corrupt disk: "+
				"define the domain with the image in place of the overlay. To start it as it is, on purpose: rm %s",
				image, h.domain.Name, h.permits.noteFile(overlaysNote))
		}
	}
	return nil
}
