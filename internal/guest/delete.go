package guest

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Undefine removes a directory's guest from a host: its definition, its firmware state, and the host's notes of it. It refuses a
// guest that is not off. It reports whether the host has had the guest.
func (h Host) Undefine(ctx context.Context, name events.DirectoryName) (had bool, _ error) {
	domains, err := h.domains(ctx)
	for _, d := range domains {
		if !d.belongsTo(name) {
			continue
		}
		if d.state.Active() {
			return true, fault.New(fault.Busy, "%s is %s at %s: shut it down", d.Name, d.state, h.Conn.URI())
		}
		// The notes go first, because nothing leads to them without the domain.
		if err := h.forget(ctx, d.UUID); err != nil {
			return true, err
		}
		if err := d.handle.Undefine(ctx); err != nil {
			return true, err
		}
		had = true
	}
	return had, err
}

// RetireDomain shuts a directory's guest down, retires it, and removes its domain from the host. The images stay. It may be repeated,
// also once the record is gone.
func RetireDomain(ctx context.Context, site Site, host Host, name events.DirectoryName, force bool) error {
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	if err := dir.checkNotReplica(ctx); err != nil {
		return err
	}
	if _, err := dir.checkPrimary(ctx); err != nil {
		return err
	}
	r, err := dir.read(ctx)
	if fault.CodeOf(err) == fault.NotFound && len(dir.images) == 0 {
		return nil
	} else if err != nil {
		return err
	}
	if r.Directory != name.String() {
		return fault.New(fault.NotFound, "%s is a copy of %s, and has no guest of its own", name, r.Directory)
	}

	if err := dir.checkDeletable(ctx); err != nil {
		return err
	}
	d, err := host.byUUID(ctx, r.UUID)
	if err == nil && d.belongsTo(name) {
		err = powerOff(ctx, d, StopOptions{})
	}
	if err != nil {
		return err
	}
	err = WhileBusy(ctx, func() error {
		return dir.locked(ctx, func(image record.Device) error { return dir.retire(ctx, image, host, force) })
	})
	if err != nil {
		return err
	}
	if !d.protected() {
		return host.forget(ctx, r.UUID)
	}
	_, err = host.Undefine(ctx, name)
	return err
}

// checkDeletable fails if a protected snapshot would stop the deletion of the images half-way.
func (d directory) checkDeletable(ctx context.Context) error {
	all, err := api.SnapList.Call(ctx, d, api.ImageRequest{})
	if s, found := lists.Find(all, func(s api.Snapshot) bool { return s.Protected }); found {
		return fault.New(fault.Busy, "the snapshot %s is protected, so nothing was changed: `%s` ends that", s.Name, hints.Command("snap", "unprotect", s.Name))
	}
	return err
}

// DeleteDirectory deletes the images of a retired guest with their snapshots, and then its directory. The record goes last, so
// that a second call can tell the directory from one that never had a guest.
func (s Site) DeleteDirectory(ctx context.Context, name events.DirectoryName) error {
	dir, err := s.find(ctx, name)
	if err != nil {
		return err
	}
	for _, last := range []bool{false, true} {
		for _, image := range dir.images {
			if (image.Image == record.ImageName) != last {
				continue
			}
			if err := WhileBusy(ctx, func() error { return api.ImagePurge.Do(ctx, dir, api.ImageRequest{Image: image.UUID}) }); err != nil {
				return err
			}
		}
	}
	return api.DirectoryRemove.Do(ctx, s.Limit(s.Client), api.Removal{DirectoryName: name})
}
