package guest

import (
	"context"
	"errors"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/confine"
)

// Grant lets the qemu of the domain with that UUID open an image that is not its own, until the domain next stops.
func (h Host) Grant(ctx context.Context, uuid string, image events.ImageName, readOnly bool) error {
	if err := h.Conn.Files().Touch(ctx, confine.GrantFile(uuid, image, readOnly)); err != nil {
		return err
	}
	return vfs.IgnoreMissing(h.Conn.Files().Remove(ctx, confine.GrantFile(uuid, image, !readOnly)))
}

// Revoke undoes [Host.Grant]. It ends no session.
func (h Host) Revoke(ctx context.Context, uuid string, image events.ImageName) (err error) {
	for _, readOnly := range []bool{false, true} {
		err = errors.Join(err, vfs.IgnoreMissing(h.Conn.Files().Remove(ctx, confine.GrantFile(uuid, image, readOnly))))
	}
	return err
}

// noteDomain tells the host's NBD servers what a call of the hook has shown of a domain, protected or not.
func (root localFiles) noteDomain(call HookCall) error {
	host := &confine.Host{Root: string(root)}
	switch call.Operation {
	case "prepare", "start": // only the second has the backing chains, but an installed script of release 0.6.0 does not pass it
		return host.NoteStart(call.XML)
	case "started":
		return host.Note()
	case "release":
		return host.NoteEnd(call.XML)
	}
	return nil
}

// noteDomains keeps the host's NBD servers informed of its domains until ctx ends. It needs no answer from libvirt, which
// may be waiting for a qemu that waits for this.
func noteDomains(ctx context.Context, log *slog.Logger) {
	var host confine.Host
	var failure lastFailure
	for {
		if err := host.Note(); failure.isNew(err) {
			log.Warn("the gateway cannot be told which disks the domains have", "error", err)
		}
		if !wait.Sleep(ctx, roundInterval) {
			return
		}
	}
}
