package guest

// A guest with a generation ID must get a new one when it goes back in time. A rollback also takes the record back, so it
// is the host that remembers: it has a note for each timeline on which the guest has used a disk since its ID was renewed.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/proto/hints"
)

// timelinePrefix, and the digests of an image's name and of its timeline, make such a note.
const timelinePrefix = "timeline-"

func timelineStem(image string) string {
	return fmt.Sprintf("%s%.8x-", timelinePrefix, sha256.Sum256([]byte(image)))
}

func timelineNote(image, timeline string) string {
	return fmt.Sprintf("%s%.8x", timelineStem(image), sha256.Sum256([]byte(timeline)))
}

func (p *permits) notesWith(prefix string) []string {
	return slices.DeleteFunc(slices.Clone(p.notes), func(note string) bool { return !strings.HasPrefix(note, prefix) })
}

// stayedOn reports whether the guest is known to have used an image on this timeline alone.
func (p *permits) stayedOn(image, timeline string) bool {
	return slices.Equal(p.notesWith(timelineStem(image)), []string{timelineNote(image, timeline)})
}

// noteTimeline notes that the guest uses an image on a timeline. It ignores the empty timeline of a missing image.
func (p *permits) noteTimeline(ctx context.Context, image, timeline string) error {
	note := timelineNote(image, timeline)
	if timeline == "" || slices.Contains(p.notes, note) {
		return nil
	}
	return p.addNote(ctx, note)
}

func (p *permits) forgetTimelines(ctx context.Context) error {
	return p.dropNotes(ctx, func(note string) bool { return strings.HasPrefix(note, timelinePrefix) })
}

// generationDisks returns the disks whose timelines matter.
func (d domain) generationDisks() []domainDisk {
	if d.GenerationID == nil || !d.lasting() {
		return nil
	}
	return d.ownDisks()
}

// noteTimelines asks the gateway for the present timeline of each of the guest's disks, and notes at the host that the
// guest uses it. changed names an image that the guest has also used on another timeline, so that it may have gone back
// in time. changed is empty if there is no such image, or if the guest has no generation ID.
func (h *hook) noteTimelines(ctx context.Context) (changed string, _ error) {
	for _, k := range h.domain.generationDisks() {
		req := deviceproto.Request{Verb: deviceproto.Inspect, Image: k.image()}
		reply, err := h.ask(ctx, h.domain.label().Gateway, req)
		// Skip the disk if the NBD server cannot report timelines. Skip a missing image too, because qemu will report it.
		if cannotTell(err) || fault.CodeOf(err) == fault.NotFound {
			continue
		}
		if err != nil {
			return "", h.unserved(err)
		}
		if err := h.permits.noteTimeline(ctx, k.image(), reply.Timeline); err != nil {
			return "", err
		}
		if !h.permits.stayedOn(k.image(), reply.Timeline) {
			changed = k.image()
		}
	}
	return changed, nil
}

// checkGeneration fails if the guest needs a new generation ID, because one of its disks may have gone back in time.
// The hook cannot change the definition of a starting domain, so it refuses the start and points to `guest start`.
func (h *hook) checkGeneration(ctx context.Context) error {
	changed, err := h.noteTimelines(ctx)
	if changed == "" {
		return err
	}
	h.obstacle = "it needs a new generation ID"
	return fault.New(fault.Busy, "%s needs a new generation ID, because %s may have gone back in time: `%s` starts it with one",
		h.domain.Name, changed, hints.Command("guest", "start", h.domain.label().Directory))
}

// adoptTimelines is for a running guest that migrates to this host. It forgets the timelines that the host noted when
// the guest last ran here, and notes the present timelines of the disks.
func (h *hook) adoptTimelines(ctx context.Context) error {
	if err := h.permits.forgetTimelines(ctx); err != nil {
		return err
	}
	return h.checkGeneration(ctx)
}

// timeline returns the present timeline of the image that a domain has as the disk k, or "" if it is not known.
func (d directory) timeline(of domain, k domainDisk) string {
	image, _ := d.image(k.Source.imageIn(of.label()))
	return image.Timeline
}

// noteFirstTimelines notes, at the host, the present timeline of each disk that has no noted timeline yet. The notes
// show later whether the guest needs a new generation ID. The hook writes them at a start, so they are missing for
// disks that a running guest got from `guest protect`.
func (d directory) noteFirstTimelines(ctx context.Context, host Host, of domain) error {
	if of.GenerationID == nil {
		return nil
	}
	p, err := host.permits(ctx, of.UUID)
	if err != nil {
		return err
	}
	for _, k := range of.generationDisks() {
		if len(p.notesWith(timelineStem(k.image()))) > 0 {
			continue
		}
		if err := p.noteTimeline(ctx, k.image(), d.timeline(of, k)); err != nil {
			return err
		}
	}
	return nil
}

// renews reports whether this start gives the guest a new generation ID. The ID stays only if the guest is known not to
// have gone back in time: this host has its permit and its current definition, and the guest is either active or has
// used each disk only on the disk's present timeline.
func (s *starter) renews() bool {
	if !s.atHome() {
		return s.arriving == nil // a guest that migrates does not go back
	}
	if s.active() {
		return false
	}
	return slices.ContainsFunc(s.local.generationDisks(), func(k domainDisk) bool {
		return !s.permits.stayedOn(k.image(), s.dir.timeline(s.local.domain, k))
	})
}

// withGeneration returns the domain's XML with an empty <genid> if this start must renew the guest's generation ID.
// libvirt then makes a new ID when it defines the domain.
func (s *starter) withGeneration(text string) string {
	if !s.renews() {
		return text
	}
	return editElements(text, func(string) string {
		s.result.NewGeneration = true
		return "<genid/>"
	}, "domain genid")
}
