package guest

import (
	"context"
	"errors"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
)

const (
	// reloadNote exists from before a reload saves a guest until the guest's next start.
	reloadNote = "reload"
	// smallFileBytesMax bounds a host's settings, and its note of a guest's tethers.
	smallFileBytesMax = 1 << 20
)

// ToReload returns the names of the host's guests that need [Reload]. The guests whose reload was interrupted come
// first. Then come the exposed guests.
func (h Host) ToReload(ctx context.Context) (names []string, _ error) {
	notes, err := h.Conn.Files().List(ctx, permitFolder)
	if vfs.IgnoreMissing(err) != nil {
		return nil, err
	}
	handles, err := h.Conn.Domains(ctx)
	if err != nil {
		return nil, err
	}
	for _, handle := range handles {
		if slices.Contains(notes, handle.UUID()+"-"+reloadNote) {
			names = append(names, handle.Name())
		}
	}
	exposed, err := h.runningWith(ctx, domain.exposed)
	exposed = slices.DeleteFunc(exposed, func(name string) bool { return slices.Contains(names, name) })
	return append(names, exposed...), err
}

// Reload saves and restores an exposed guest, which is one that would get I/O errors from a restart of its gateway. The
// restored guest has the error policy that pauses it instead. Reload never boots a guest, and may be repeated after a
// failure or a kill. The result is valid even with an error.
func Reload(ctx context.Context, site Site, host Host, name string, o ReloadOptions) (ReloadResult, error) {
	r := &reloader{options: o, result: ReloadResult{Domain: name, Outcome: Refused}}
	g, err := host.findReloadable(ctx, site, name)
	if err == nil {
		r.guest = g
		r.noted = slices.Contains(g.permits.notes, reloadNote)
		err = r.run(ctx)
	}
	if err != nil {
		r.result.Error = prose.Of(err)
		return r.result, err
	}
	if r.result.Outcome != Reloaded {
		return r.result, nil
	}

	ctx = context.WithoutCancel(ctx) // the last steps are short
	if err := g.setClock(ctx, r.before); err != nil {
		r.result.Warnings = append(r.result.Warnings, prose.Sprintf("the clock of %s cannot be set: %v", name, err))
	}
	if err := host.applyPolicy(ctx, g.Domain); err != nil { // as the next sync would
		r.result.Warnings = append(r.result.Warnings, prose.Sprintf("the definition of %s may lack the error policy: %v", name, err))
	}
	return r.result, nil
}

// hostedGuest is a [reloadable] at a real host.
type hostedGuest struct {
	*hypervisor.Domain
	host    Host
	site    Site
	permits *permits
}

// findReloadable finds a domain by its name or its UUID. It must be protected, or have the note of a reload.
func (h Host) findReloadable(ctx context.Context, site Site, name string) (*hostedGuest, error) {
	d, err := h.domain(ctx, name)
	if errors.Is(err, hypervisor.ErrNotFound) { // status shows the UUID in place of a name that is not safe to paste
		if handle, uuidErr := h.Conn.DomainByUUID(ctx, name); uuidErr == nil {
			d, err = inspect(ctx, handle)
		}
	}
	if errors.Is(err, hypervisor.ErrNotFound) {
		return nil, fault.New(fault.NotFound, "this host has no domain %s", name)
	}
	if err != nil {
		return nil, err
	}

	live, err := d.running(ctx)
	if err != nil {
		return nil, err
	}
	p, err := h.permits(ctx, d.UUID)
	protected := d.protected() || live.protected()
	if err == nil && !protected && !slices.Contains(p.notes, reloadNote) {
		err = fault.New(fault.NotFound, "domain %s is not protected, so it needs no reload", name)
	}
	return &hostedGuest{Domain: d.handle, host: h, site: site, permits: p}, err
}

// look asks libvirt for the guest's state. That takes several calls, so a guest whose state changes meanwhile counts as
// in transit.
func (g *hostedGuest) look(ctx context.Context) (s reloadState, err error) {
	if s.state, err = g.State(ctx); err != nil {
		return s, err
	}
	if s.domain, err = describe(ctx, g.Domain, hypervisor.Live); err != nil {
		return s, err
	}
	if s.saved, err = g.HasManagedSave(ctx); err != nil {
		return s, err
	}
	if s.saved && s.state == hypervisor.Stopped {
		var text string
		text, s.unreadable = g.SavedXML(ctx)
		if s.unreadable == nil {
			if s.domain, err = parseDomain(text); err != nil {
				return s, err
			}
		}
	}
	if s.inTransit, err = g.InTransit(ctx); err != nil {
		return s, err
	}
	now, err := g.State(ctx)
	s.inTransit = s.inTransit || now != s.state // the answers may not fit together
	return s, err
}

func (g *hostedGuest) setNote(ctx context.Context, present bool) error {
	if present {
		return g.permits.files.Touch(ctx, g.permits.noteFile(reloadNote))
	}
	return g.permits.dropNote(ctx, reloadNote)
}

// readOptional returns the text of a small file of the host, which is empty if the file is missing.
func (g *hostedGuest) readOptional(ctx context.Context, file string) (string, error) {
	text, err := g.permits.files.Read(ctx, file, smallFileBytesMax)
	return string(text), vfs.IgnoreMissing(err)
}

// setClock sets the guest's clock after a reload. before is the domain as it was before the reload. setClock does
// nothing if the guest has no agent, or if the host's settings say not to set clocks.
func (g *hostedGuest) setClock(ctx context.Context, before domain) error {
	if !before.hasAgent() {
		return nil
	}
	if settings, err := g.readOptional(ctx, SettingsFile); err != nil || !setsClocks(settings) {
		return err
	}
	return setClock(ctx, g.Domain)
}
