package move

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"

	"libvirt.org/go/libvirtxml"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

// folderReserve is what a release leaves free for the host and its other guests.
const folderReserve = 256 << 20

// releaser is the [destination] of [Release].
type releaser struct {
	*mover
	folder    string
	dir       directory
	announced bool
}

// Release moves a guest's disks to new qcow2 files in a folder of its host, given as an absolute path, and ends its
// protection. The images stay.
func Release(ctx context.Context, o Options, folder string) (Result, error) {
	return o.run(ctx, func(m *mover) error {
		m.result.Directory = m.label.Directory
		r := &releaser{mover: m, folder: path.Clean(folder), dir: directory{site: o.Site}}
		return r.release(ctx)
	})
}

// release checks the guest and the folder, moves the disks out, and then marks the guest as released.
func (r *releaser) release(ctx context.Context) error {
	v, err := r.recoverEarlier(ctx, r)
	if err != nil {
		return err
	}
	if r.label.Directory == "" { // the domain is not protected
		return r.checkReleased(v)
	}
	if r.dir.name, err = events.ParseDirectory(r.label.Directory); err != nil {
		return err
	}

	targets, err := v.pending(func(d disk) bool {
		image, _ := imageOf(d, r.Host.Gateway)
		return image.DirectoryName == r.dir.name
	})
	if err != nil {
		return err
	}
	stored, err := r.Site.Read(ctx, r.dir.name)
	if err != nil {
		return err
	}
	if err := (guest.Choice{}).CheckReplacements(ctx, r.domain, stored); err != nil {
		return err
	}
	if err := guest.CheckOverlays(ctx, r.domain); err != nil {
		return err
	}
	if len(targets) > 0 {
		if err := r.check(ctx, v, targets, stored.Phase); err != nil {
			return err
		}
	}

	if err := r.moveAll(ctx, v, targets, r); err != nil {
		return err
	}
	if err := r.revokeImages(ctx); err != nil {
		return err
	}
	if err := guest.Enter(ctx, r.Site, r.Host, r.Domain, r.dir.name, record.Released); err != nil {
		return err
	}
	if v, err = r.look(ctx); err == nil && slices.ContainsFunc(targets, v.driverDiffers) {
		r.warnf("libvirt cannot change the cache mode or the error policy of a running guest: the disks get their own settings when it is next shut down and started")
	}
	// Enter has removed the domain's label. forget saves the definition once more, which makes that removal durable.
	return r.forget(ctx)
}

// revokeImages ends the grants that the domain has from a protection during this run of its qemu.
func (r *releaser) revokeImages(ctx context.Context) error {
	images, err := r.dir.images(ctx)
	for _, image := range images {
		err = errors.Join(err, r.Host.Revoke(ctx, r.domain.UUID(), events.ImageName{DirectoryName: r.dir.name, Image: image.Image}))
	}
	return err
}

// driverDiffers reports whether a disk gets another cache mode or error policy at the next start.
func (v view) driverDiffers(target string) bool {
	live, next := diskOf(v.live, target).Driver, diskOf(v.next, target).Driver
	return live != nil && next != nil && (live.Cache != next.Cache || live.ErrorPolicy != next.ErrorPolicy)
}

// checkReleased handles the release of a domain that is not protected. It succeeds, so that a release may be repeated,
// unless the domain still uses a Tidemark image.
func (r *releaser) checkReleased(v view) error {
	for _, d := range v.live.Devices.Disks {
		if image, attachment := imageOf(d, r.Host.Gateway); attachment != "" {
			return fault.New(fault.NotFound, "%s uses %s, but is not a protected guest: first run `guest protect` with that directory", r.Domain, image)
		}
	}
	return nil
}

// check fails unless the disks with these targets can move out: the domain allows it, this host has the permit, and the
// folder has the room.
func (r *releaser) check(ctx context.Context, v view, targets []string, phase record.Phase) error {
	if err := r.checkDomain(ctx); err != nil {
		return err
	}
	// phase is the record's current phase, so this call leaves it unchanged. It fails unless this host has the permit.
	if err := guest.Enter(ctx, r.Site, r.Host, r.Domain, r.dir.name, phase); err != nil {
		return err
	}
	var need hypervisor.DiskSize
	for _, target := range targets {
		d := diskOf(v.live, target)
		name, _ := imageOf(d, r.Host.Gateway)
		image, err := api.ImageInfo.Call(ctx, r.dir.host(), api.ImageRequest{Image: name.Image})
		if err != nil {
			return err
		}
		// A disk with a Mirror is being copied already, so a part of it is in the folder. It is not counted.
		if d.Mirror == nil {
			need.Capacity += image.Size
			need.Allocated += min(image.UsedBytes, image.Size)
		}
	}
	return r.checkRoom(ctx, r, need)
}

func (r *releaser) String() string { return r.folder }

func (r *releaser) room(ctx context.Context) (uint64, error) {
	free, err := r.Host.Conn.Files().Free(ctx, r.folder)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, fault.New(fault.NotFound, "the hypervisor has no folder %s", r.folder)
	}
	return free - min(free, folderReserve), err
}

// choose returns an unused path for the qcow2 file that a disk will be copied to, based on the domain's name and the
// disk's target. It also returns the disk as it will be on that file, with its driver settings from before the
// protection. It implements [destination].
func (r *releaser) choose(ctx context.Context, d disk, _ bool) (string, disk, error) {
	text, err := r.domain.XML(ctx, hypervisor.Inactive)
	if err != nil {
		return "", d, err
	}
	driver, known, err := guest.OwnDriver(text, d.Target.Dev)
	if err != nil {
		return "", d, err
	}
	if !known {
		r.warnf("%s keeps its present settings for cache and discard, because no earlier ones are noted", d.Target.Dev)
	}

	names, err := r.Host.Conn.Files().List(ctx, r.folder)
	taken := func(name string) bool { return slices.Contains(names, name) }
	file := path.Join(r.folder, freeName(r.Domain+"-"+d.Target.Dev, ".qcow2", taken))
	d.Driver = &driver
	d.Source = &libvirtxml.DomainDiskSource{File: &libvirtxml.DomainDiskSourceFile{File: file}}
	d.BackingStore = nil
	return file, d, err
}

// create leaves the file to libvirt, which gives it the owner and the label that qemu needs.
func (*releaser) create(context.Context, *intent, uint64) (bool, error) { return false, nil }

// announce marks the guest's record as releasing, just before the guest switches its first disk to a file. Until then,
// the images have all writes, and the guest stays protected. It then waits a while for the replicas to get that record,
// because a fail-over to a replica without it would start the guest on outdated images.
func (r *releaser) announce(ctx context.Context, s stage) error {
	if s != switching || r.announced {
		return nil
	}
	r.announced = true
	if err := guest.Enter(ctx, r.Site, r.Host, r.Domain, r.dir.name, record.Releasing); err != nil {
		return err
	}
	lagging, err := r.dir.awaitFollowers(ctx)
	if lagging > 0 {
		r.warnf("a replica of %s has not yet learned of the release: until it has, a forced fail-over would start the guest from old data", r.dir.name)
	}
	return err
}

// discardFile removes the file that an abandoned move has created as a disk's copy, unless the guest's record says that
// the disk has moved out of the directory. The check is needed because i may be outdated: it is stored in the domain's
// XML, and returns if an old dump of that XML is defined again.
func (m *mover) discardFile(ctx context.Context, i *intent) error {
	name, err := events.ParseDirectory(m.label.Directory)
	if err != nil {
		return err
	}
	stored, err := m.Site.Read(ctx, name)
	if err != nil {
		return err
	}
	if stored.Phase == record.Released || slices.Contains(stored.Unprotected(), i.target()) {
		return nil
	}
	return vfs.IgnoreMissing(m.Host.Conn.Files().Remove(ctx, i.Copy))
}
