package guest

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
)

// Remove removes a drill's guest from a host, with all its files. It undefines the domain last: if the removal is
// killed, the next drill finds the leftovers by that domain.
func Remove(ctx context.Context, host Host, uuid string) error {
	handle, err := host.Conn.DomainByUUID(ctx, uuid)
	if errors.Is(err, hypervisor.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	d, err := inspect(ctx, handle)
	if err != nil {
		return err
	}
	if !d.protected() || !d.label().Drill {
		return fault.New(fault.Busy, "domain %s does not belong to a drill", d.Name)
	}
	// The permit goes first, so that libvirt's hook does not update the guest's record when qemu ends.
	if err := errors.Join(host.dropPermits(ctx, d.UUID), handle.Destroy(ctx)); err != nil {
		return err
	}
	return errors.Join(host.RemoveTraces(ctx, d.Name, d.UUID), handle.Undefine(ctx))
}

// RemoveTraces removes the files that would outlive a domain's definition.
func (h Host) RemoveTraces(ctx context.Context, domain, uuid string) (failures error) {
	prefixes := map[string]string{ // of the domain's files, by folder
		permitFolder:                  uuid,
		runFolder:                     uuid,
		"/var/log/libvirt/qemu":       domain + ".log",
		"/var/log/swtpm/libvirt/qemu": domain + "-swtpm.log",
	}
	for folder, prefix := range prefixes {
		names, err := h.Conn.Files().List(ctx, folder)
		failures = errors.Join(failures, vfs.IgnoreMissing(err))
		for _, name := range names {
			if strings.HasPrefix(name, prefix) {
				err := h.Conn.Files().Remove(ctx, path.Join(folder, name))
				failures = errors.Join(failures, vfs.IgnoreMissing(err))
			}
		}
	}

	// libvirt keeps a domain's AppArmor profile, and its own profile forbids it to remove one. Only root at the host can.
	profile := "/etc/apparmor.d/libvirt/libvirt-" + uuid
	if h.Conn.Local() && localFiles("").exists(profile) {
		if err := os.Remove(profile); !errors.Is(err, fs.ErrPermission) {
			failures = errors.Join(failures, err)
		}
	}
	return failures
}
