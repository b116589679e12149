package guest

import (
	"context"
	"errors"
	"fmt"
	"os"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/device"
)

// MoveHelperPrefix and a stopped guest's UUID name the domain that is copying one of its disks.
const MoveHelperPrefix = "tidemark-move-"

// Mapper returns the mapper that makes a guest's images block devices of this machine. It prefers
// tidemark-devices.service to mapping them from the calling process. That process may belong to a login session, and at
// a shutdown systemd ends the processes of login sessions before it stops the guests.
func Mapper(gateway string) device.Mapper {
	if _, err := os.Stat(device.SocketDefault); err == nil && gateway == device.GatewayDefault {
		return device.Remote{Socket: device.SocketDefault}
	}
	return device.Host{Gateway: gateway}
}

// devices returns the images of its directory that a domain uses as mapped devices.
func (d domain) devices() (images []string) {
	for _, disk := range d.Disks {
		if disk.Source.Dev != "" && disk.Source.imageIn(d.label()) != "" {
			name, _ := disk.Source.export()
			images = append(images, name.String())
		}
	}
	return images
}

// prepareWithDisks runs before libvirt starts qemu. It decides whether the guest may start, and then makes the disks
// ready: it maps those that are block devices. If a restart of the gateway would give the guest I/O errors, it also
// keeps the gateway out of the site's process.
func (h *hook) prepareWithDisks(ctx context.Context) error {
	if err := h.prepare(ctx); err != nil {
		return err
	}
	if helper := MoveHelperPrefix + h.domain.UUID; h.files.exists("/run/libvirt/qemu/" + helper + ".pid") {
		return fault.New(fault.Busy, "a disk of %s is being copied: wait for `guest protect` or `guest release`, or end the copy with `%s`",
			h.domain.Name, prose.Words("virsh", "destroy", helper))
	}
	// A command that was moving a disk may have changed the domain's definition just before it was killed. Make the
	// definition durable, or a power cut could point it back at the old disk after the guest has written to the new one.
	if err := vfs.IgnoreMissing(vfs.OS().SyncDir(h.files.path("/etc/libvirt/qemu"))); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, max(h.timeout, briefTimeout))
	defer cancel()
	if h.domain.failsAtRestart() {
		if _, err := separateGateway(ctx, h.ask, h.domain.label().Gateway, h.domain.Name); err != nil {
			return err
		}
	}
	for _, image := range h.domain.devices() {
		if h.stage() == arriving {
			return fault.New(fault.Busy, "%s uses mapped devices, and cannot migrate while it runs: see --attach of `guest protect`", h.domain.Name)
		}
		if err := mapWorking(ctx, Mapper(h.domain.label().Gateway), image); err != nil {
			return fmt.Errorf("map %s: %w", image, err)
		}
	}
	return nil
}

// mapWorking maps an image, and replaces a device that has failed.
func mapWorking(ctx context.Context, m device.Mapper, image string) error {
	d, err := m.Map(ctx, device.Request{Image: image})
	if err != nil {
		return err
	}
	if d.State != device.Failed && d.State != device.Dead {
		return nil
	}
	if err := m.Unmap(ctx, image); err != nil {
		return err
	}
	_, err = m.Map(ctx, device.Request{Image: image})
	return err
}

// unmapDisks removes the mapped block devices of a stopped guest. That gives up the right to write their images, which
// another host needs to start the guest.
func (h *hook) unmapDisks(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, max(h.timeout, briefTimeout))
	defer cancel()
	for _, image := range h.domain.devices() {
		unmapErr := Mapper(h.domain.label().Gateway).Unmap(ctx, image)
		err = errors.Join(err, fault.Ignore(fault.NotFound, unmapErr))
	}
	return err
}
