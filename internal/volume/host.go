package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// growthSnapshot has a volume as it was before its ext4 was grown unmounted.
const growthSnapshot = workPrefix + "before-growth"

// Host attaches and mounts volumes on this machine, which needs root. The caller must not make two calls for one volume
// at a time.
type Host struct {
	Site    *Site
	Devices device.Mapper
	Log     *slog.Logger // for warnings; nil discards them
}

// Device returns the device of a volume, or not_found if it is not attached here. It does not need the site.
func (h Host) Device(ctx context.Context, id ID) (device.Device, error) {
	all, err := h.Devices.List(ctx)
	if err != nil {
		return device.Device{}, err
	}
	i := slices.IndexFunc(all, func(d device.Device) bool { return d.Image == string(id) })
	if i < 0 || id.Name() == "" {
		return device.Device{}, fault.New(fault.NotFound, "volume %.200q is not attached to this host", id)
	}
	return all[i], nil
}

// Attach maps a volume to a block device of this host, and returns the device's path. It fails with a
// [*device.HeldError] while another host writes to the volume. It replaces an existing device that has failed or
// belongs to another image, unless that device is in use. If the volume may have lost writes, Attach fails until an
// operator has run `client clear`.
func (h Host) Attach(ctx context.Context, id ID, readOnly bool) (path string, _ error) {
	v, err := h.Site.find(ctx, id)
	if err != nil {
		return "", err
	}
	if path, err = h.attach(ctx, v, readOnly); err != nil || readOnly {
		return path, err
	}
	// From now on, the device holds the user's data. Mark any interrupted format as ended, or a later mount could format
	// the volume again.
	return path, v.endFormat(ctx)
}

// attach maps the volume, and returns the path of a working block device. It checks that the device belongs to the
// image that v describes, and not to another image that has or had the same name.
func (h Host) attach(ctx context.Context, v found, readOnly bool) (path string, _ error) {
	if err := h.detachIfStale(ctx, v); err != nil {
		return "", err
	}
	wanted := deviceproto.Wanted{UUID: v.image.UUID, Image: v.image.ID}
	d, err := h.Devices.Map(ctx, device.Request{Image: string(v.ID), Wanted: wanted, ReadOnly: readOnly, Unattended: true})
	if err != nil {
		return "", err
	}
	if err := v.checkDevice(d); err != nil {
		h.undoAttach(ctx, v.ID)
		return "", err
	}
	return d.Path, nil
}

// detachIfStale detaches the volume's device if that has failed, or belongs to another image.
func (h Host) detachIfStale(ctx context.Context, v found) error {
	d, err := h.Device(ctx, v.ID)
	if err != nil {
		return fault.Ignore(fault.NotFound, err)
	}
	why := v.checkDevice(d)
	if !errors.Is(why, ErrStale) {
		return why
	}
	if err := h.Detach(ctx, v.ID); err != nil {
		return fmt.Errorf("%w: %w", why, err)
	}
	return nil
}

func (h Host) undoAttach(ctx context.Context, id ID) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	_ = h.Detach(ctx, id) // it is refused if the volume is mounted, here or at another path
}

// Check returns nil if a volume that is attached to this host works, so that one more container can use it. The error
// is [ErrStale] if the volume must first be unmounted and detached.
func (h Host) Check(ctx context.Context, id ID) error {
	if _, err := h.Device(ctx, id); err != nil {
		return err
	}
	v, err := h.Site.find(ctx, id)
	if err != nil {
		return err
	}
	d, err := h.awaitDevice(ctx, v, 0)
	if err != nil {
		return err
	}
	return checkFileSystem(id, d.Path)
}

// awaitDevice waits until the volume's block device is connected to its gateway and has at least size bytes, and
// returns the device. Callers wait here before they touch the device, because I/O to a device without a gateway blocks
// and cannot be canceled. That would keep all other calls for the volume waiting.
func (h Host) awaitDevice(ctx context.Context, v found, size uint64) (device.Device, error) {
	return repeat(ctx, func() (device.Device, error) {
		d, err := h.Device(ctx, v.ID)
		if err != nil {
			return d, err
		}
		switch err := v.checkDevice(d); {
		case err != nil:
			return d, err
		case d.Size < size:
			return d, fault.New(fault.NotReady, "the device of volume %s has %d of its %d bytes, and is %s", v.ID, d.Size, size, d.State)
		case d.State == device.Waiting:
			return d, fault.New(fault.NotReady, "the device of volume %s waits for its gateway: %s", v.ID, d.Reason)
		}
		return d, nil
	})
}

// Detach removes a volume's device, so that another host can attach it. It fails with busy while the device is in use. A
// volume that is not attached is no error. It thaws a file system that was unmounted while it was frozen.
func (h Host) Detach(ctx context.Context, id ID) error {
	if id.Name() == "" { // a malformed id must not reach Unmap, which would also accept the path of any device
		return nil
	}
	refusal := fault.Ignore(fault.NotFound, h.Devices.Unmap(ctx, string(id)))
	if fault.CodeOf(refusal) != fault.Busy {
		return refusal
	}
	d, err := h.Device(ctx, id)
	if err != nil {
		return fault.Ignore(fault.NotFound, err)
	}
	if thawed, err := thawUnmounted(d.Path); !thawed { // then the device really is in use
		return errors.Join(refusal, err)
	}
	return fault.Ignore(fault.NotFound, h.Devices.Unmap(ctx, string(id)))
}

// EndRequests makes the pending I/O of a dead device fail. A device is dead if the helper process that served it has
// ended. With the kernel's NBD client, the requests that the helper had received would otherwise wait forever, and so
// would an unmount. EndRequests does nothing to a device that is not dead.
func (h Host) EndRequests(ctx context.Context, d device.Device) error {
	if d.State != device.Dead {
		return nil
	}
	return fault.Ignore(fault.Busy, h.Detach(ctx, ID(d.Image)))
}

// MountOptions say how to mount a volume. They add to those that it was created with.
type MountOptions struct {
	FileSystem string // empty: the volume's, or else whichever it has, or else ext4
	Options    []string
	// ReadOnly affects only the mount. The host still takes the right to write, so that no other changes the file system.
	ReadOnly bool
}

// Mount attaches a volume, formats it if it is proven to be empty, and mounts it at target, which it creates. It also
// tries to grow the file system to the size of the volume. If the volume cannot be mounted, Mount detaches it again.
func (h Host) Mount(ctx context.Context, id ID, target string, o MountOptions) error {
	if err := checkMount(o.FileSystem, o.Options); err != nil {
		return err
	}
	target, err := filepath.Abs(target)
	if err != nil {
		return err
	}
	m, mounted, err := MountAt(target)
	if err != nil {
		return err
	}
	if mounted {
		return h.confirm(ctx, id, m, o)
	}

	v, err := h.Site.find(ctx, id)
	if err != nil {
		return err
	}
	if v.Shared {
		return fault.New(fault.Usage, "volume %s is shared, so it can be used only as a raw block device", id)
	}
	path, err := h.attach(ctx, v, false)
	if err != nil {
		return err
	}
	if err := h.mount(ctx, v, path, target, o); err != nil {
		h.undoAttach(ctx, id)
		return fmt.Errorf("volume %s: %w", id, err)
	}
	return nil
}

// confirm handles a call of [Host.Mount] for a target that has the mount m already. It checks that m is a working mount
// of the volume and agrees with the options. It then tries to grow the file system, in case an earlier call was
// interrupted before that last step.
func (h Host) confirm(ctx context.Context, id ID, m Mount, o MountOptions) error {
	d, err := h.Device(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	switch number, err := DeviceNumber(d.Path); {
	case Broken(d):
		return errBroken(d)
	case err != nil || number != m.Device:
		return fault.New(fault.Exists, "another file system than that of volume %.200s is mounted at %s", id, m.Target)
	case o.FileSystem != "" && o.FileSystem != m.FileSystem, o.ReadOnly && !m.ReadOnly:
		return fault.New(fault.Exists, "volume %s is mounted at %s in another way", id, m.Target)
	}
	if err := h.Check(ctx, id); err != nil {
		return err
	}
	h.tryGrowing(id, m, d.Path)
	return nil
}

// tryGrowing grows a mounted file system to the size of its device, if the mount and this process permit that. It only
// logs a failure, because the mount is usable at its old size too.
func (h Host) tryGrowing(id ID, m Mount, device string) {
	if m.ReadOnly || (m.FileSystem == Ext4 && !canGrowMountedExt4()) {
		return
	}
	if err := growMounted(m, device); err != nil {
		h.warnNotGrown(id, err)
	}
}

func (h Host) warnNotGrown(id ID, err error) {
	if h.Log != nil {
		h.Log.Warn("a file system may be smaller than its volume", "volume", id, "error", err)
	}
}

// mount formats the volume's block device at path if it is empty, mounts it at target, and grows the file system if
// possible. The volume must already be attached for writing. attached describes the volume as it was looked up before
// it was attached.
func (h Host) mount(ctx context.Context, attached found, path, target string, o MountOptions) error {
	// Look the volume up again, because another host could change it until it was attached here.
	v, err := h.Site.find(ctx, attached.ID)
	if err != nil {
		return err
	}
	if v.image.UUID != attached.image.UUID {
		return fault.New(fault.NotReady, "its name has just passed from image %s to image %s: try again",
			attached.image.UUID, v.image.UUID)
	}
	if _, err := thawUnmounted(path); err != nil {
		return err
	}

	wanted := cmp.Or(o.FileSystem, v.FileSystem)
	c, err := v.formatIfEmpty(ctx, path, cmp.Or(wanted, Ext4))
	if err != nil {
		return err
	}
	if wanted != "" && wanted != c.fileSystem {
		return fault.New(fault.Usage, "it has %s, not %s", c.fileSystem, wanted)
	}

	options := slices.Concat(v.MountOptions, o.Options)
	if o.ReadOnly {
		options = append(options, "ro")
	}
	if c.fileSystem == Ext4 && !slices.Contains(options, "ro") {
		if err := h.growUnmounted(ctx, v, c, path); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(target, 0o750); err != nil {
		return err
	}
	if err := mountFileSystem(c.fileSystem, path, target, options); err != nil {
		return v.explainIfFull(ctx, err)
	}
	m, mounted, err := MountAt(target)
	if !mounted {
		return cmp.Or(err, fmt.Errorf("mount has not mounted it with the options %q", options))
	}
	// If another mount namespace has kept an aborted file system of this device mounted, the new mount shares it.
	if err := checkFileSystem(v.ID, path); err != nil {
		return errors.Join(err, Unmount(target))
	}
	h.tryGrowing(v.ID, m, path)
	return nil
}

// explainIfFull returns err, the error of a tool such as mount or mkfs, with an explanation if the site has run out of
// disk space. The tools themselves report a refused write as damage, such as a superblock that cannot be read.
func (v found) explainIfFull(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout) // the tool may have used up the time
	defer cancel()
	status, _ := v.dir.status(ctx) // without an answer there is nothing to add
	if status.FullDisk == "" {
		return err
	}
	return fault.New(fault.NoSpace, "the site has no space for writes (%s), so free some and try again: %w", status.FullDisk, err)
}

// formatIfEmpty creates a file system on the volume's block device at path, unless the device has one, and returns what
// the device contains afterwards. It fails rather than overwrite any data other than the remains of an interrupted
// format.
func (v found) formatIfEmpty(ctx context.Context, path, fileSystem string) (content, error) {
	c, err := inspect(path)
	if err != nil {
		return c, err
	}
	if c.fileSystem != "" {
		// The metadata may still say that the format is unfinished: a forced promotion may have lost the record of its end,
		// while the gateway has sent the format's writes again.
		return c, v.endFormat(ctx)
	}

	// Only an interrupted format may be overwritten. Otherwise both the site and the device must show no data.
	if !v.halfFormatted() {
		empty, err := v.hasNoData(ctx)
		if err != nil {
			return c, err
		}
		if !empty || !c.zero {
			return c, fault.New(fault.Usage, "it has data, but neither ext4 nor xfs, so it is not formatted: repair it, or use it as a raw block device")
		}
	}

	if err := checkFormattable(fileSystem, v.Size); err != nil {
		return c, err
	}
	if err := v.recordTime(ctx, keyFormatBegun); err != nil {
		return c, err
	}
	if err := makeFileSystem(fileSystem, path); err != nil {
		return c, v.explainIfFull(ctx, err)
	}
	return content{fileSystem: fileSystem}, v.recordTime(ctx, keyFormatEnded)
}

// endFormat records that the volume's format has ended, if the metadata say that a format has begun but not ended.
// Without that record, a later mount could take the volume's data for an interrupted format, and overwrite it.
func (v found) endFormat(ctx context.Context) error {
	if !v.halfFormatted() {
		return nil
	}
	return v.recordTime(ctx, keyFormatEnded)
}

// recordTime sets a key of the metadata to the present time.
func (v found) recordTime(ctx context.Context, key string) error {
	return v.dir.setMetadata(ctx, handle(v.image), key, time.Now().UTC().Format(time.RFC3339))
}

// hasNoData asks the site whether the whole volume reads as zeroes.
func (v found) hasNoData(ctx context.Context) (bool, error) {
	for next := uint64(0); next < v.Size; {
		rest := api.ByteRange{Offset: next, Length: v.Size - next}
		req := api.ContentRequest{Image: handle(v.image), ByteRange: rest}
		m, err := api.ContentMap.Call(ctx, v.dir, req)
		if err != nil {
			return false, err
		}
		if len(m.Data) > 0 || m.Next <= next { // an answer that makes no progress proves nothing
			return false, nil
		}
		next = m.Next
	}
	return true, nil
}

// growUnmounted grows an ext4 before it is mounted for writing, if that cannot be done after the mount: either this
// process lacks the capability, or the file system also needs a journal. c describes the file system on the device at
// path.
//
// An interruption of such growth can damage the file system, so growUnmounted takes a snapshot first. If an interrupted
// attempt has left its snapshot, that snapshot is used instead. The snapshot is removed before the volume is written
// again.
func (h Host) growUnmounted(ctx context.Context, v found, c content, path string) error {
	needed := c.needsJournal || (c.undersized && !canGrowMountedExt4())
	if !needed && v.image.Snapshots == 0 { // nothing to grow, and no snapshot of an earlier attempt to remove
		return nil
	}
	// Do nothing if the file system is already mounted at another target.
	if elsewhere, err := mountsOf(path); err != nil || len(elsewhere) > 0 {
		return err
	}
	if needed {
		if err := v.dir.takeSnapshot(ctx, handle(v.image), growthSnapshot); err != nil {
			h.warnNotGrown(v.ID, err)
		} else if err := growUnmountedExt4(path); err != nil {
			return fmt.Errorf("%w; the snapshot %s@%s has it as it was before", v.explainIfFull(ctx, err), v.ID, growthSnapshot)
		}
	}
	return v.dir.removeSnapshot(ctx, handle(v.image), growthSnapshot)
}

// Grow waits until a volume's device has the size that [Site.Expand] has given it, and grows its file system if that is
// mounted. It returns the size.
func (h Host) Grow(ctx context.Context, id ID) (size uint64, _ error) {
	v, err := h.Site.find(ctx, id)
	if err != nil {
		return 0, err
	}
	d, err := h.awaitDevice(ctx, v, v.Size)
	if err != nil {
		return 0, err
	}
	mounts, err := mountsOf(d.Path)
	if err != nil || len(mounts) == 0 {
		return d.Size, err
	}
	i := slices.IndexFunc(mounts, func(m Mount) bool { return !m.ReadOnly })
	if i < 0 {
		return 0, fault.New(fault.ReadOnly, "volume %s is mounted read-only, so its file system cannot grow", id)
	}
	return d.Size, growMounted(mounts[i], d.Path)
}
