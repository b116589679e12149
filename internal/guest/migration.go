package guest

// No hook runs at the source of a migration, so the destination must tell whether the source may run the guest. A guest that a
// forced fail-over has left running would bring memory that does not fit the disks here. Either no client has its disks open at
// this primary, or the guest was started again, and the record has another run than the XML that the source has sent.
//
// A live migration keeps the run, and a fail-over may lose that migration. So after each fail-over that may have lost entries,
// no copy of the guest can migrate until the host with the permit has given the run of its own copy a new name.

import (
	"context"
	"crypto/rand"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/proto/hints"
)

// nextRun returns [Label].Run for a new definition. stored is the guest's current one.
func (s *starter) nextRun(stored domain) string {
	switch {
	case s.arriving != nil:
		return s.arriving.Metadata.Label.Run
	case s.options.DryRun, s.permits == nil:
		return ""
	case s.permitted():
		return stored.Metadata.Label.Run
	}
	return rand.Text()
}

// hasGoneBack reports whether the record r may have lost changes since its run got its name. timeline is the present one of
// its image, or empty if that is not known.
func hasGoneBack(r record.Record, timeline string) bool {
	return r.Timeline != "" && timeline != "" && r.Timeline != timeline
}

// renameRun gives a domain's run a new name, and returns the stored definition with that name.
func renameRun(ctx context.Context, handle *hypervisor.Domain, stored string) (string, error) {
	d, err := describe(ctx, handle, hypervisor.Inactive)
	if err != nil {
		return "", err
	}
	l := d.Metadata.Label
	l.Run = rand.Text()
	return withAttributes(stored, labelPath, "run", l.Run), setLabel(ctx, handle, l)
}

// recordTimeline asks the gateway for the timeline of the record's image. It is empty if the server cannot tell.
func (h *hook) recordTimeline(ctx context.Context) (string, error) {
	l := h.domain.label()
	reply, err := h.ask(ctx, l.Gateway, deviceproto.Request{Verb: deviceproto.Inspect, Image: l.Directory + "/" + record.ImageName})
	if err != nil && !cannotTell(err) {
		return "", h.unserved(err)
	}
	return reply.Timeline, nil
}

// checkReturn makes the checks for a host with the permit that had to wait until qemu has shown whether a guest is incoming. If
// none is, this is a plain start after a migration that was only announced.
func (h *hook) checkReturn(ctx context.Context, r record.Record, incoming bool) error {
	if incoming {
		return h.checkSource(ctx, r)
	}
	if err := h.checkOverlays(ctx); err != nil {
		return err
	}
	return h.fence(ctx)
}

// checkSource fails if the guest that is migrating to this host is not the one that the record r permits.
func (h *hook) checkSource(ctx context.Context, r record.Record) error {
	l := h.domain.label()
	// Both are empty for a guest that has never moved, or that release 0.6.0 has started.
	stored, _ := parseDomain(r.Definition)
	if stored.Metadata.Label.Run != h.domain.Metadata.Label.Run {
		return fault.New(fault.Fenced, "%s cannot migrate here, because it was started again at the host %s: shut the source's copy down or, "+
			"if that host is the source, first run `%s` there", h.domain.Name, r.Permit.Host, hints.Command("guest", "sync", h.domain.Name))
	}

	qemu, err := h.files.tethers(h.domain)
	if err != nil {
		return err
	}
	for _, k := range h.domain.ownDisks() {
		reply, err := h.ask(ctx, l.Gateway, deviceproto.Request{Verb: deviceproto.Inspect, Image: k.image(), Process: qemu.Process})
		switch {
		case err != nil && !cannotTell(err):
			return h.unserved(err)
		case reply.Unused:
			return fault.New(fault.Fenced, "%s cannot migrate here, because its source does not have %s open at this host's primary, "+
				"as after a forced fail-over: shut it down, and use `%s`", h.domain.Name, k.image(), hints.Command("guest", "start", l.Directory))
		}
	}

	timeline, err := h.recordTimeline(ctx)
	if err == nil && hasGoneBack(r, timeline) {
		return fault.New(fault.Fenced, "%s cannot migrate here yet, because a forced fail-over or a rollback may have left another copy of it running: "+
			"first run `%s` at the host %s, which needs a release after 0.6.0, and migrate from there", h.domain.Name, hints.Command("guest", "sync", h.domain.Name), r.Permit.Host)
	}
	return err
}
