package guest

// An error that has reached a guest leaves a note, which the watcher reports until the guest boots or an operator removes it.
//
// libvirt's events tell of errors only while the watcher listens. So the watcher also reads qemu's counts, and compares
// each with the disk's baseline: the errors that are from before its protection, or are noted already.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/status/condition"
)

// errorsFile names the first disk whose errors have reached the guest since it booted.
func errorsFile(uuid string) string { return path.Join(runFolder, uuid+".errors") }

// keptErrorsFile is its copy for a guest that is off or saved, which outlasts a reboot of the host.
func keptErrorsFile(uuid string) string { return (&permits{uuid: uuid}).noteFile(errorsNote) }

// notedErrors returns the note of a guest's errors, if it has one.
func (root localFiles) notedErrors(uuid string) (_ string, found bool) {
	text, err := os.ReadFile(root.path(errorsFile(uuid)))
	if err != nil {
		text, err = os.ReadFile(root.path(keptErrorsFile(uuid)))
	}
	return string(text), err == nil
}

// baselinePrefix, a disk's target, a dot and a count name an empty file in [runFolder]. `guest protect` can make no other
// kind at a remote host.
func baselinePrefix(uuid string) string { return uuid + ".failed." }

func baselineName(uuid, target string, count uint64) string {
	return fmt.Sprintf("%s%s.%d", baselinePrefix(uuid), target, count)
}

// baselinesIn returns a disk's baselines: the counts of failed requests that need no new report. Each is part of a
// file's name, and names lists the files in [runFolder]. A disk can have several baselines until the watcher has next
// read qemu's count.
func baselinesIn(names []string, uuid, target string) (all []uint64) {
	for _, name := range names {
		text, found := strings.CutPrefix(name, baselinePrefix(uuid)+target+".")
		if count, err := strconv.ParseUint(text, 10, 64); found && err == nil {
			all = append(all, count)
		}
	}
	return all
}

// fallibleDisks returns the disks in the domain's directory whose errors can reach the guest.
func (d domain) fallibleDisks() []domainDisk {
	return slices.DeleteFunc(d.ownDisks(), domainDisk.alwaysPauses)
}

// IgnoreEarlierErrors keeps the errors that some disks of a running guest have had so far from being reported.
func (h Host) IgnoreEarlierErrors(ctx context.Context, handle *hypervisor.Domain, targets []string) error {
	d, err := describe(ctx, handle, hypervisor.Live)
	if err != nil {
		return err
	}
	disks := slices.DeleteFunc(d.Disks, func(k domainDisk) bool { return k.alwaysPauses() || !slices.Contains(targets, k.Target.Dev) })
	if len(disks) == 0 {
		return nil
	}

	failed, err := handle.FailedRequests(ctx)
	if err != nil {
		return err
	}
	for _, k := range disks {
		name := baselineName(d.UUID, k.Target.Dev, failed[k.Alias.Name])
		if err := h.Conn.Files().Touch(ctx, path.Join(runFolder, name)); err != nil {
			return err
		}
	}
	return nil
}

// noteError writes the file that says that I/O errors have reached a guest. text names the disk. An existing file
// stays, so that it names the first disk that has failed.
func (root localFiles) noteError(uuid, text string) error {
	if root.exists(errorsFile(uuid)) {
		return nil
	}
	return root.write(errorsFile(uuid), []byte(text))
}

// noteCounts notes that I/O errors have reached a guest, if a disk has new failures. failed has qemu's count of failed
// requests, by the disk's alias. A count is new unless it is zero or equals a baseline of the disk, which is a stored
// count that needs no report. The present count then becomes the disk's only baseline.
//
// A SCSI disk also counts the requests that have only paused the guest. With onlyPauses, its new failures are taken for those.
func (root localFiles) noteCounts(ctx context.Context, d domain, failed map[string]uint64, onlyPauses bool) error {
	names, err := root.List(ctx, runFolder)
	if err = vfs.IgnoreMissing(err); err != nil {
		return err
	}
	for _, k := range d.fallibleDisks() {
		count := failed[k.Alias.Name]
		baselines := baselinesIn(names, d.UUID, k.Target.Dev)
		switch {
		// Even a count below the baseline is new, because the count starts from zero when a disk is attached again.
		case count == 0, slices.Contains(baselines, count), onlyPauses && k.Target.Bus == "scsi":
		case len(baselines) == 0:
			err = root.noteError(d.UUID, k.image()+"; the errors may be older than its protection")
		default:
			err = root.noteError(d.UUID, k.image())
		}
		if err != nil {
			return err
		}
		if err := root.replaceBaselines(ctx, d.UUID, k.Target.Dev, baselines, count); err != nil {
			return err
		}
	}
	return nil
}

// replaceBaselines makes count a disk's only baseline, the number of failed requests that needs no new report. Each
// baseline is an empty file, and the new file is created before those of old are removed.
func (root localFiles) replaceBaselines(ctx context.Context, uuid, target string, old []uint64, count uint64) error {
	file := func(count uint64) string { return path.Join(runFolder, baselineName(uuid, target, count)) }
	if err := root.Touch(ctx, file(count)); err != nil {
		return err
	}
	for _, other := range old {
		if other == count {
			continue
		}
		if err := vfs.IgnoreMissing(root.Remove(ctx, file(other))); err != nil {
			return err
		}
	}
	return nil
}

// dropBaselines removes the files that hold the known counts of failed requests for a guest's disks.
func dropBaselines(ctx context.Context, at files, uuid string) error {
	names, err := at.List(ctx, runFolder)
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, baselinePrefix(uuid)) {
			continue
		}
		if err := vfs.IgnoreMissing(at.Remove(ctx, path.Join(runFolder, name))); err != nil {
			return err
		}
	}
	return nil
}

// keepErrors copies the note of a stopped guest's errors to [keptErrorsFile], which outlasts a reboot of the host.
func (h *hook) keepErrors() error {
	text, err := os.ReadFile(h.files.path(errorsFile(h.domain.UUID)))
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	return h.files.write(keptErrorsFile(h.domain.UUID), text)
}

// resetErrors prepares the reporting of I/O errors for a guest's new qemu process. It resets each disk's known count of
// failed requests to zero. It also removes the note that errors have reached the guest, unless the guest gets its saved
// memory back and so has not booted since.
func (h *hook) resetErrors(ctx context.Context) error {
	uuid := h.domain.UUID
	if err := dropBaselines(ctx, h.files, uuid); err != nil {
		return err
	}
	for _, k := range h.domain.fallibleDisks() {
		_ = h.files.replaceBaselines(ctx, uuid, k.Target.Dev, nil, 0) // without a baseline, errors are still reported
	}

	var err error
	if h.stage() != restoring {
		err = vfs.IgnoreMissing(h.files.Remove(ctx, errorsFile(uuid)))
	} else if text, found := h.files.notedErrors(uuid); found {
		// The note may exist only as the copy that outlasts a reboot of the host. That copy is removed below, so write
		// the note itself again.
		err = h.files.noteError(uuid, text)
	}
	return errors.Join(err, h.permits.dropNote(ctx, errorsNote))
}

// errorWatch is the duty that reports the I/O errors which reach guests. It is apart from the [resumer], so that no
// resume waits for qemu's counts.
type errorWatch struct {
	log   *slog.Logger
	files localFiles

	subscribed *hypervisor.Conn
	counters   sync.Map // of *errorCounter, by UUID
}

// errorCounter reads the counts of one guest.
type errorCounter struct {
	// outdated is set by an event. The baseline must follow, or a cleared note would return after the next gap.
	outdated atomic.Bool

	busy      sync.Mutex // held while qemu is asked; guards the rest
	counted   string     // the live XML at the last reading
	listening bool       // events have told of all errors since an earlier reading
	failure   lastFailure
}

// round is a [duty]. It reports the guests that have a note of errors, and looks for new errors of those that run.
func (w *errorWatch) round(ctx context.Context, host Host, domains []watched) (all []Trouble) {
	if err := w.subscribe(ctx, host.Conn); err != nil {
		w.log.Warn("the watch over disk errors is incomplete", "error", err)
	}
	for _, d := range domains {
		if !d.live.lasting() {
			continue
		}
		text, noted := w.files.notedErrors(d.UUID)
		if noted && (d.state.Active() || w.mayRun(ctx, d.UUID)) {
			all = append(all, d.trouble(condition.GuestIOErrors, prose.Sprintf("the first was on %s", text)))
		}
		if d.state.Active() && len(d.live.fallibleDisks()) > 0 {
			w.count(ctx, d)
		}
	}
	return all
}

// mayRun reports whether the host has any permit for the guest, or cannot tell. A guest without one has moved and
// booted at another host, so its earlier errors no longer matter.
func (w *errorWatch) mayRun(ctx context.Context, uuid string) bool {
	p, err := loadPermits(ctx, w.files, uuid)
	return err != nil || len(p.names) > 0
}

// subscribe listens for the I/O errors that libvirt reports on conn, unless it does so already. Errors may have been
// missed before, so it then clears the counters, which makes the watcher read qemu's counts again. In this order, no
// error falls between the reading and the subscription.
func (w *errorWatch) subscribe(ctx context.Context, conn *hypervisor.Conn) error {
	if w.subscribed == conn {
		return nil
	}
	defer w.counters.Clear()
	err := conn.OnDiskError(ctx, func(handle *hypervisor.Domain, alias string, paused bool) {
		defer w.counter(handle.UUID()).outdated.Store(true)
		if paused {
			return
		}
		if err := w.noteEvent(ctx, handle, alias); err != nil {
			w.log.Warn("a guest has got an I/O error", "domain", handle.Name(), "error", err)
		}
	})
	if err == nil {
		w.subscribed = conn
	}
	return err
}

// noteEvent notes an error that libvirt has reported for the disk with an alias, if that disk is in the guest's directory.
func (w *errorWatch) noteEvent(ctx context.Context, handle *hypervisor.Domain, alias string) error {
	if w.files.exists(errorsFile(handle.UUID())) {
		return nil
	}
	d, err := describe(ctx, handle, hypervisor.Live)
	if k, own := lists.Find(d.ownDisks(), func(k domainDisk) bool { return k.Alias.Name == alias }); own {
		return w.files.noteError(d.UUID, k.image())
	}
	return err
}

func (w *errorWatch) counter(uuid string) *errorCounter {
	stored, _ := w.counters.LoadOrStore(uuid, &errorCounter{})
	c, _ := stored.(*errorCounter)
	return c
}

// count reads qemu's counts of a guest's failed requests in the background, and notes any new errors. It asks qemu only
// if the counts were not read yet, or if an error event or a change of the domain's XML has come since.
func (w *errorWatch) count(ctx context.Context, d watched) {
	c := w.counter(d.UUID)
	if !c.busy.TryLock() {
		return
	}
	go func() {
		defer c.busy.Unlock()
		outdated := c.outdated.Swap(false)
		if !outdated && c.counted == d.live.text {
			return
		}
		c.counted = ""
		failed, err := d.handle.FailedRequests(ctx)
		if err == nil {
			err = w.files.noteCounts(ctx, d.live, failed, c.listening || d.state == hypervisor.Paused)
		}
		if err == nil {
			c.counted = d.live.text
			c.listening = true
		}
		if c.failure.isNew(err) && ctx.Err() == nil {
			w.log.Warn("cannot count the I/O errors of a guest", "domain", d.Name, "error", err)
		}
	}()
}
