package guest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/record"
)

// noteDisks stores the version of each disk in a file at the host, if the guest's memory may have been saved. reason is
// libvirt's reason for the stop. Saved memory contains the caches of the guest's file systems, and would corrupt disks
// that have changed since. So a restore compares the versions first.
func (h *hook) noteDisks(ctx context.Context, reason string) error {
	l := h.domain.label()
	file := h.permits.noteFile(disksNote)
	mayBeSaved := reason == "saved" || reason == "-" // libvirt before 10.5 gives no reason
	if !mayBeSaved || l.Backup != "" || h.files.exists(file) {
		return nil
	}

	versions := map[string]string{}
	for _, disk := range h.domain.Disks {
		if disk.Source.imageIn(l) == "" {
			continue
		}
		name, _ := disk.Source.export()
		version, err := h.version(ctx, l.Gateway, name.String())
		if err != nil {
			return err
		}
		// The watcher has decided that this guest must never be resumed, so its memory fits no known content of the
		// disk. A restore will find that "unknown" differs from the disk's version.
		if h.givenUp() {
			version = "unknown"
		}
		versions[name.String()] = version
	}
	text, _ := json.Marshal(versions) // plain data always encode
	return h.files.write(file, text)
}

// checkMemory fails if the guest's firmware state or one of its disks is known to have changed since it stopped.
func (h *hook) checkMemory(ctx context.Context, r record.Record) error {
	outdated := func() error {
		h.obstacle = "its disks have changed since its memory was saved"
		return fault.New(fault.Busy, "the disks of %s have changed since its memory was saved: `%s` boots it without that memory",
			h.domain.Name, prose.Words("virsh", "start", "--force-boot", h.domain.Name))
	}
	if !h.permits.basedOn(r) {
		return outdated()
	}

	file := h.files.path(h.permits.noteFile(disksNote))
	text, err := os.ReadFile(file)
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	var versions map[string]string
	if err := json.Unmarshal(text, &versions); err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	for image, noted := range versions {
		switch version, err := h.version(ctx, h.domain.label().Gateway, image); {
		case err != nil:
			return err
		case version != noted:
			return outdated()
		}
	}
	return nil
}

// settle ends the hook's work on a start, once the guest may run. It removes the host's notes about the stopped guest,
// which are outdated now: the versions of its disks, and the marks of an unfinished reload or rollback.
func (h *hook) settle(ctx context.Context) error {
	for _, note := range []string{disksNote, reloadNote, restartNote} {
		if err := h.permits.dropNote(ctx, note); err != nil {
			return err
		}
	}
	if err := h.permits.dropNotes(ctx, isRollbackNote); err != nil {
		return err
	}
	_ = os.Remove(h.files.path(commandFile(h.domain.UUID))) // in case Start was killed
	return h.enter(settled)
}
