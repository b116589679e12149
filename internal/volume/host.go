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

// Attach maps a volume, and returns the path of its device. It fails with a [*device.HeldError] while another host writes
// to the volume. It replaces a stale device, unless that is in use. After a loss of writes it fails, until an operator
// has run `client clear`.
func (h Host) Attach(ctx context.Context, id ID, readOnly bool) (path string, _ error) {
	v, err := h.Site.find(ctx, id)
	if err != nil {
		return "", err
	}
	if path, err = h.attach(ctx, v, readOnly); err != nil || readOnly {
		return path, err
	}
	// What is written from now on is the user's data, so no later mount may take it for an interrupted format.
	return path, v.endFormat(ctx)
}

// attach returns a working device of the very image that the site has shown.
func (h Host) attach(ctx context.Context, v found, readOnly bool) (path string, _ error) {
	if err := h.detachIfStale(ctx, v); err != nil {
		return "", err
	}
	wanted := deviceproto.Wanted{UUID: v.image.UUID, Image: v.image.ID}
	d, err := h.Devices.Map(ctx, device.Request{Image: string(v.ID), Wanted: wanted, ReadOnly: readOnly, Unattended: true})
	if err != nil {
		return "", err
	}
	if err := v.checkDevice(ctx, d); err != nil {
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
	why := v.checkDevice(ctx, d)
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

// Check returns an error unless an attached volume can be given to one more user. That is [ErrStale] if it must first be
// unmounted and detached.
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

// awaitDevice returns the device of a volume once it has its gateway, and at least a size. A request to a device without a
// gateway cannot be canceled, and would keep all other calls for the volume waiting.
func (h Host) awaitDevice(ctx context.Context, v found, size uint64) (device.Device, error) {
	return repeat(ctx, func() (device.Device, error) {
		d, err := h.Device(ctx, v.ID)
		if err != nil {
			return d, err
		}
		switch err := v.checkDevice(ctx, d); {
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
	if id.Name() == "" { // Unmap would also take the path of a device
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

// EndRequests makes a dead device fail the requests that its helper had taken. On the kernel's NBD client they would
// otherwise wait for ever, and so would an unmount. It leaves any other device alone.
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

// Mount attaches a volume, formats it if it is proven empty, mounts it at target, and tries to make its file system fill it.
// It creates target. If the volume is not mounted in the end, it is not attached either.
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

// confirm checks that an existing mount is what [Host.Mount] would make, and does its last step.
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

// tryGrowing is [growMounted] for a mount that is of use even if it does not grow.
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

// mount does the steps of [Host.Mount] that need the right to write.
func (h Host) mount(ctx context.Context, attached found, path, target string, o MountOptions) error {
	v, err := h.Site.find(ctx, attached.ID) // again: until now another host could change it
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
	if err := checkFileSystem(v.ID, path); err != nil { // another mount namespace may have kept an aborted one
		return errors.Join(err, Unmount(target))
	}
	h.tryGrowing(v.ID, m, path)
	return nil
}

// explainIfFull adds to a tool's error that the site has no space, if that is so. Tools report a refused write as damage,
// such as a superblock that cannot be read.
func (v found) explainIfFull(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout) // the tool may have used up the time
	defer cancel()
	status, _ := v.dir.status(ctx) // without an answer there is nothing to add
	if status.FullDisk == "" {
		return err
	}
	return fault.New(fault.NoSpace, "the site has no space for writes (%s), so free some and try again: %w", status.FullDisk, err)
}

// formatIfEmpty formats the volume's device if that can lose nothing, and returns what it contains then.
func (v found) formatIfEmpty(ctx context.Context, path, fileSystem string) (content, error) {
	c, err := inspect(path)
	if err != nil {
		return c, err
	}
	if c.fileSystem != "" {
		// A forced promotion may have lost the record of the format's end, while the gateway has replayed the writes.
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

// endFormat makes sure that a format which has begun is not repeated.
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
		req := api.ContentRequest{ContentName: api.ContentName{Image: handle(v.image)}, ByteRange: rest}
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

// growUnmounted grows an ext4 before it is mounted for writing, if it cannot grow afterwards. That growth is not journaled,
// so a snapshot guards it. The snapshot of an interrupted attempt serves the next, and goes before the volume is written
// again.
func (h Host) growUnmounted(ctx context.Context, v found, c content, path string) error {
	needed := c.needsJournal || (c.undersized && !canGrowMountedExt4())
	if !needed && v.image.Snapshots == 0 { // nor can an earlier attempt have left its snapshot
		return nil
	}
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
