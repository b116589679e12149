package volume

import (
	"errors"
	"fmt"
	"slices"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
)

// ErrStale is the cause of the refusal of a volume whose device or file system on this host has failed, or belongs to
// another image. Attaching the volume again cures it.
var ErrStale = errors.New("stop all that use it on this host, so that it is attached again")

// Broken reports whether a device answers every request with an error, until it is detached.
func Broken(d device.Device) bool { return d.State == device.Failed || d.State == device.Dead }

func errBroken(d device.Device) error {
	return fault.New(fault.Busy, "the device of volume %s has failed (%s): %w", d.Image, d.Reason, ErrStale)
}

// checkDevice returns [ErrStale] if the block device d has failed, or belongs to an image other than the volume's.
func (v found) checkDevice(d device.Device) error {
	switch {
	case Broken(d):
		return errBroken(d)
	case d.UUID == v.image.UUID:
		return nil
	case d.Path == "": // it is still being mapped, and its image is not known yet
		return nil
	}
	other := d.UUID
	if d.NewName != "" {
		other += ", since renamed to " + d.NewName
	}
	return fault.New(fault.Busy, "volume %s is image %s, but %s has another image (%s): %w", v.ID, v.image.UUID, d.Path, other, ErrStale)
}

// checkFileSystem returns [ErrStale] if the file system that is mounted from the device at path has aborted after an
// I/O error. That happens after an outage that was longer than the gateway's timeout. The device itself works again
// after such an outage, so its state does not show the problem.
func checkFileSystem(id ID, path string) error {
	mounts, err := mountsOf(path)
	i := slices.IndexFunc(mounts, func(m Mount) bool { return m.Root == "/" })
	if i < 0 {
		return err
	}
	switch err := probeFileSystem(mounts[i]); {
	case errors.Is(err, syscall.EIO), errors.Is(err, syscall.EROFS):
		return fault.New(fault.Busy, "the file system of volume %s has failed, and takes no more writes (%w): %w", id, err, ErrStale)
	case err != nil:
		return fmt.Errorf("check the file system of volume %s: %w", id, err)
	}
	return nil
}
