package guest

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/device"
	"tidemark/internal/guest/confine"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/proto/hints"
)

// runFolder has the stage of each domain that is starting. A reboot empties it.
const runFolder = confine.Folder

// stage is what one call of the hook tells the next about a domain.
//
//	call      from        to
//	migrate   any         announced
//	restore   any         restoring
//	prepare   announced   arriving, or returning if the host has the permit
//	prepare   restoring   restoring
//	prepare   any other   starting
//	started   any         settled, if the guest may run
//	release   any         settled; only a guest that was settled has run, and is stored
type stage string

const (
	settled   stage = ""
	announced stage = "announced"
	arriving  stage = "arriving"
	returning stage = "returning"
	starting  stage = "starting"
	restoring stage = "restoring"
)

// announcementTimeout ends an announcement that no start has followed, as in an offline migration.
const announcementTimeout = time.Minute

// HookCall is one call of libvirt's hook for qemu.
type HookCall struct {
	Operation string
	Reason    string // why the domain has stopped; "-" before libvirt 10.5
	XML       string
	Timeout   time.Duration
}

// hook is one call for a protected domain. It must not call libvirt, which waits for it.
type hook struct {
	files      localFiles
	dial       func(_ context.Context, _ Label, image string) (export, error)
	version    func(_ context.Context, gateway, image string) (string, error)
	awaited    func(_ context.Context, gateway, image string) (deviceproto.Awaited, error)
	ask        askFunc
	onPeerWait func(reason string) // may be nil

	timeout  time.Duration
	domain   domain
	permits  *permits
	peerWait string // why the start waits for other sites, if it does
	obstacle string // why the start needs an operator, if no other condition would say so
}

func localHook() *hook {
	return &hook{dial: dialGateway, version: device.ContentVersion, awaited: device.AwaitedPeers, ask: device.Ask}
}

// Hook returns an error if the domain must not start at this host.
func Hook(ctx context.Context, call HookCall) error {
	// A failure stops no guest here. A gateway that needs the note refuses qemu, and says why.
	_ = localFiles("").noteDomain(call)
	return localHook().run(ctx, call)
}

// run handles one call of libvirt's hook, and an error makes libvirt refuse the operation. For a domain without
// protection, it only checks before a start ("prepare") that the domain is neither a copy nor an old definition of a
// protected guest.
func (h *hook) run(ctx context.Context, call HookCall) (err error) {
	steps := map[string]func(context.Context) error{
		"migrate": func(context.Context) error { return h.enter(announced) },
		"restore": h.restore,
		"prepare": h.prepareWithDisks,
		"start":   h.linkArrival,
		"started": h.started,
		"release": func(ctx context.Context) error {
			return errors.Join(h.keepErrors(), h.release(ctx, call.Reason), h.unmapDisks(ctx))
		},
	}
	step := steps[call.Operation]
	// All other operations succeed unchecked. That matters most for "reconnect", whose failure kills a running guest.
	if step == nil {
		return nil
	}

	if h.domain, err = parseDomain(call.XML); err != nil {
		return err
	}
	if call.Operation == "prepare" && h.domain.sharesDisks() {
		return fault.New(fault.Busy, "%s is a copy of the guest in %s, and would write to that guest's disks: make a copy with `clone` and `guest start`",
			h.domain.Name, h.domain.label().Directory)
	}
	if call.Operation == "prepare" && !h.domain.protected() {
		return h.files.checkNamesake(ctx, h.domain)
	}
	if !h.domain.protected() {
		return nil
	}

	h.timeout = call.Timeout
	if h.permits, err = loadPermits(ctx, h.files, h.domain.UUID); err != nil {
		return err
	}
	if slices.Contains([]string{"migrate", "start", "release"}, call.Operation) {
		return step(ctx)
	}
	return h.conclude(ctx, call.Operation, step(ctx))
}

func (h *hook) stageFile() string { return path.Join(runFolder, h.domain.UUID) }

// stage returns how far the domain's start or migration has got, as the hook's previous call has noted in a file.
// Without that file, no start is under way. An unreadable file counts as a plain start, and so does the announcement of
// a migration that has expired.
func (h *hook) stage() stage {
	file := h.files.path(h.stageFile())
	info, err := os.Stat(file)
	if err != nil {
		return settled
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return starting
	}
	if stage(text) == announced && time.Since(info.ModTime()) > announcementTimeout {
		return starting
	}
	return stage(text)
}

// enter stores a stage for the hook's next call.
func (h *hook) enter(s stage) error {
	if s == settled {
		return vfs.IgnoreMissing(os.Remove(h.files.path(h.stageFile())))
	}
	return h.files.write(h.stageFile(), []byte(s))
}

// checkPermit fails unless the host has the record's permit and no migration is under way. If it fails, it also removes
// the permits that the record has replaced.
func (h *hook) checkPermit(ctx context.Context, r record.Record) error {
	if !h.permits.holds(r.Permit) || r.Incoming.Token != "" {
		return errors.Join(notPermitted(h.domain, r), h.permits.dropEarlier(ctx, r))
	}
	return nil
}

// admit reads the guest's record through the gateway, and calls f with the record and its open image if this host has
// the valid permit. timeout bounds the wait for the primary. A host without any permit for the guest is refused without
// that wait.
func (h *hook) admit(ctx context.Context, timeout time.Duration, f func(context.Context, record.Device, record.Record) error) error {
	if len(h.permits.names) == 0 {
		return notPermitted(h.domain, record.Record{})
	}
	return h.withRecord(ctx, timeout, func(ctx context.Context, image record.Device, r record.Record) error {
		if err := h.checkPermit(ctx, r); err != nil {
			return err
		}
		return f(ctx, image, r)
	})
}

// admitStart calls f with the guest's record if this host has the valid permit. A site that was down may first have to
// hear from its peers, because one of them may have taken the guest over. admitStart waits for that until the start's
// timeout, and then checks the permit again.
func (h *hook) admitStart(ctx context.Context, f func(context.Context, record.Record) error) error {
	timeout := h.startTimeout()
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return h.admit(ctx, timeout, func(ctx context.Context, image record.Device, _ record.Record) error {
		if err := h.awaitPeers(waiting); err != nil {
			return err
		}
		r, err := h.read(ctx, image) // the gateway may have turned to another site meanwhile
		if err != nil {
			return err
		}
		if err := h.checkPermit(ctx, r); err != nil {
			return err
		}
		return f(ctx, r)
	})
}

// restore runs before libvirt restores a guest's saved memory. It fails unless this host may run the guest, and the
// memory still matches the guest's disks and firmware state.
func (h *hook) restore(ctx context.Context) error {
	if err := h.enter(restoring); err != nil {
		return err
	}
	return h.admitStart(ctx, h.checkMemory)
}

// prepare runs before libvirt starts qemu. It decides whether the guest may start, and gives it its firmware files.
func (h *hook) prepare(ctx context.Context) error {
	next := starting
	switch h.stage() {
	case announced:
		next = arriving
	case restoring:
		next = restoring
	default:
	}
	if err := h.enter(next); err != nil {
		return err
	}

	if next == arriving {
		return h.withRecord(ctx, h.timeout, func(ctx context.Context, _ record.Device, r record.Record) error {
			return h.prepareArrival(ctx, r)
		})
	}
	return h.admitStart(ctx, func(ctx context.Context, r record.Record) error {
		return h.prepareStart(ctx, r, next == starting)
	})
}

// prepareStart makes the last checks for a guest whose permit this host has, and installs the guest's firmware files.
// It refuses to boot a definition that has other disks in place of the record's images. boots is false if the guest
// gets its saved memory back.
func (h *hook) prepareStart(ctx context.Context, r record.Record, boots bool) error {
	var notRunning domain
	replaced := h.domain.withoutOverlays(r, notRunning).replacements(r, notRunning)
	if err := h.domain.refuseReplacements(replaced); err != nil && boots {
		return err
	}

	if err := cmp.Or(h.checkRollback(), h.checkOverlays(ctx)); err != nil {
		return err
	}

	// The gateway may remember that writes of an earlier run were lost, and would give the guest I/O errors for that.
	// The loss is accepted at the first start under a permit. It is also accepted at a boot that an operator has
	// commanded, or that follows the watcher's refusal to resume the guest.
	firstUnderPermit := !h.permits.used(r.Permit)
	if firstUnderPermit || ((h.givenUp() || h.commanded()) && boots) {
		if err := h.acceptLosses(ctx); err != nil {
			return err
		}
	}

	if err := h.checkGeneration(ctx); err != nil {
		return err
	}
	if err := h.fence(ctx); err != nil {
		return err
	}
	return h.adoptFirmware(ctx, r)
}

// prepareArrival prepares this host for a guest whose migration to it libvirt has announced. If the host already has
// the valid permit and the record shows no migration, the call is treated as a start.
func (h *hook) prepareArrival(ctx context.Context, r record.Record) error {
	if h.permits.holds(r.Permit) && r.Incoming.Token == "" {
		return errors.Join(h.enter(returning), h.checkGeneration(ctx), h.adoptFirmware(ctx, r))
	}
	// The migration itself brings the UEFI variables and the TPM state. But libvirt needs the file of the variables
	// (NVRAM) to exist, so create it if it is missing.
	if err := h.install(record.Firmware{NVRAM: r.Firmware.NVRAM}, false); err != nil {
		return err
	}
	if err := h.acceptLosses(ctx); err != nil {
		return err
	}
	return h.adoptTimelines(ctx)
}

// adoptFirmware gives the host the UEFI variables and TPM state from the guest's record. If the host's files descend
// from that state, they are at least as new, and only missing files are created. Otherwise the files are replaced, and
// the host notes the record's state as their base, the state from which they descend.
func (h *hook) adoptFirmware(ctx context.Context, r record.Record) error {
	if h.permits.basedOn(r) {
		return h.install(r.Firmware, false)
	}
	if err := h.permits.dropBases(ctx, r.Permit); err != nil {
		return err
	}
	if err := h.install(r.Firmware, true); err != nil {
		return err
	}
	return h.permits.addBase(ctx, r.Permit, r.Firmware)
}

// install writes firmware state to the domain's files. Without replace, it only creates the files that are missing.
func (h *hook) install(f record.Firmware, replace bool) error {
	if err := definition.CheckVariables(f.NVRAM); err != nil {
		return err
	}
	for file, data := range map[string][]byte{h.domain.nvramFile(): f.NVRAM, h.domain.tpmFile(): f.TPM} {
		if file == "" || len(data) == 0 {
			continue
		}
		if !replace && h.files.exists(file) {
			continue
		}
		if err := h.files.write(file, data); err != nil {
			return err
		}
	}
	return nil
}

// started runs once qemu has the disks open. If it fails, libvirt ends that qemu.
func (h *hook) started(ctx context.Context) error {
	if err := h.isolate(ctx); err != nil {
		return err
	}
	if err := h.forgetRun(ctx); err != nil {
		return err
	}
	// Only qemu's command line shows whether this process really receives the migration that was announced.
	stage := h.stage()
	incoming, err := h.files.awaitsMigration(h.domain)
	switch {
	case stage == arriving && err != nil:
		return err
	case stage == arriving && incoming:
		h.announceArrival(ctx)
		return h.withRecord(ctx, h.timeout, func(ctx context.Context, image record.Device, r record.Record) error {
			if err := h.checkSource(ctx, r); err != nil {
				return err
			}
			if err := h.permits.noteAutostart(ctx, r); err != nil {
				return err
			}
			return errors.Join(h.rewrite(ctx, image, h.beginMigration), h.settle(ctx))
		})
	}
	return h.admit(ctx, h.timeout, func(ctx context.Context, _ record.Device, r record.Record) error {
		if stage == returning {
			if err := h.checkReturn(ctx, r, incoming); err != nil {
				return err
			}
		}
		h.tetherDisks(ctx)
		_ = h.noteOverlays(ctx, true) // a failure must not end the guest, and the watcher notes them too
		return h.settle(ctx)
	})
}

// beginMigration returns the record with an incoming permit for this host, whose file it has created.
func (h *hook) beginMigration(ctx context.Context, r record.Record) (record.Record, error) {
	hostname, err := os.Hostname()
	if err != nil {
		return r, err
	}
	if r.Permit.Token == "" { // the source runs it without a permit
		return r, notPermitted(h.domain, r)
	}
	// After an unfinished migration to another host, the guest may run at either end of it. So the source of this
	// migration is not known.
	if r.Incoming.Token != "" && !h.permits.holds(r.Incoming) {
		return r, fault.New(fault.Busy, "the record of %s has an unfinished migration to the host %s: first run `%s` where the guest runs",
			h.domain.Name, r.Incoming.Host, hints.Command("guest", "sync", h.domain.Name))
	}
	if r.Incoming, err = h.permits.issue(ctx, r, hostname); err != nil {
		return r, err
	}
	return r, h.permits.addBase(ctx, r.Incoming, r.Firmware)
}

// release runs after the guest's qemu has ended, for the reason that libvirt gives ("-" before libvirt 10.5). It stores
// the guest's firmware state in its record, and records the outcome of a migration that was under way. If the host
// keeps the permit, it also notes the state of the disks for the next start. It stores nothing after a failed start.
func (h *hook) release(ctx context.Context, reason string) error {
	ran := h.stage() == settled
	if err := h.enter(settled); err != nil {
		return err
	}
	_ = h.files.Remove(ctx, arrivalLink(h.domain.UUID)) // most guests have none
	if !ran || len(h.permits.names) == 0 {
		return nil
	}

	// stopped returns the record as it should be now that the guest is off at this host.
	stopped := func(ctx context.Context, r record.Record) (_ record.Record, err error) {
		switch {
		case h.permits.holds(r.Incoming): // this host is the destination of a migration
			arrived := reason == "shutdown" || reason == "saved"
			return endMigration(r, arrived), nil
		case h.permits.holds(r.Permit):
			r.Firmware, err = newestFirmware(ctx, h.permits, h.domain, r, true)
			// This host is the source of any migration. If libvirt gives no reason, the migration counts as completed.
			migrated := r.Incoming.Token != "" && (reason == "-" || reason == "migrated")
			return endMigration(r, migrated), err
		}
		return r, h.permits.dropEarlier(ctx, r)
	}

	h.timeout = min(h.timeout, briefTimeout)
	overlaysErr := h.noteOverlays(ctx, false)
	return errors.Join(overlaysErr, h.withRecord(ctx, h.timeout, func(ctx context.Context, image record.Device, r record.Record) error {
		next, err := stopped(ctx, r)
		// rewrite locks the record, and taking that lock is itself a write. So call it only if the record changes.
		if err == nil && (update{old: r, next: next}).changes() {
			err = h.rewrite(ctx, image, stopped)
		}
		if !h.permits.holds(next.Permit) {
			return err
		}
		err = errors.Join(err, h.noteDisks(ctx, reason))
		// The disks may have got new timelines while the guest ran, if its gateway followed a forced fail-over. Note
		// them, so that the next start notices if a resync has undone that fail-over.
		_, timelinesErr := h.noteTimelines(ctx)
		return errors.Join(err, timelinesErr)
	}))
}
