package guest

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/status/condition"
)

// arrivalLink returns a link to the folder of an arriving guest's qemu. A confined qemu may listen only there, but the folder's
// name has the domain's ID, which a command cannot know when it must name the socket.
func arrivalLink(uuid string) string { return path.Join(runFolder, uuid+".arrival") }

// qemuFolders has a folder domain-ID-NAME for each running domain, in which NAME may be shortened.
const qemuFolders = "/var/lib/libvirt/qemu"

// linkArrival makes the [arrivalLink] of an arriving guest. It runs when libvirt has made the folder, and is about to start qemu.
func (h *hook) linkArrival(context.Context) error {
	if h.stage() != arriving {
		return nil
	}
	folders, _ := filepath.Glob(h.files.path(qemuFolders) + "/domain-" + strconv.Itoa(h.domain.ID) + "-*") // the pattern is valid
	if len(folders) != 1 {                                                                                 // a migration by hand needs no link
		return nil
	}
	link := h.files.path(arrivalLink(h.domain.UUID))
	return errors.Join(vfs.IgnoreMissing(os.Remove(link)), os.Symlink(folders[0], link))
}

// libvirt does not migrate autostart, and the hook must not call libvirt. So the hook leaves one of these notes.
const (
	autostartNote   = "autostart"
	noAutostartNote = "no-autostart"
)

// noteAutostart notes the autostart of a guest that is migrating here.
func (p *permits) noteAutostart(ctx context.Context, r record.Record) error {
	note, other := noAutostartNote, autostartNote
	if r.Autostart {
		note, other = other, note
	}
	return errors.Join(p.dropNote(ctx, other), p.addNote(ctx, note))
}

// adoptAutostart gives a domain the autostart that the hook has noted at its arrival, if it has.
func (p *permits) adoptAutostart(ctx context.Context, handle *hypervisor.Domain) error {
	on := slices.Contains(p.notes, autostartNote)
	if !on && !slices.Contains(p.notes, noAutostartNote) {
		return nil
	}
	persistent, err := handle.Persistent(ctx)
	if err != nil || !persistent { // the note waits for a definition
		return err
	}
	if err := handle.SetAutostart(ctx, on); err != nil {
		return err
	}
	return p.forgetAutostart(ctx)
}

func (p *permits) forgetAutostart(ctx context.Context) error {
	return p.dropNotes(ctx, func(note string) bool { return note == autostartNote || note == noAutostartNote })
}

// migrationPauseMax is longer than the pause at the end of a migration that goes on.
const migrationPauseMax = 30 * time.Second

// migrationWatch is the duty that completes migrations to this host, and reports guests that one has left paused.
type migrationWatch struct {
	log   *slog.Logger
	files localFiles
	since map[string]time.Time // of those that are paused, by UUID
}

// round is a [duty].
func (w *migrationWatch) round(ctx context.Context, _ Host, domains []watched) (all []Trouble) {
	since := map[string]time.Time{}
	for _, d := range domains {
		if d.live.lasting() && d.state == hypervisor.Running {
			w.adopt(ctx, d)
		}
		// A destination is paused for as long as the memory takes, and has the link meanwhile.
		if !d.live.lasting() || d.state != hypervisor.Paused || w.files.exists(arrivalLink(d.UUID)) {
			continue
		}
		if paused, err := d.handle.PausedForMigration(ctx); err != nil || !paused {
			continue
		}
		if since[d.UUID] = w.since[d.UUID]; since[d.UUID].IsZero() {
			since[d.UUID] = time.Now()
		}
		if time.Since(since[d.UUID]) > migrationPauseMax {
			all = append(all, d.trouble(condition.GuestMoveUnfinished, ""))
		}
	}
	w.since = since
	return all
}

// adopt gives a guest that has just arrived its autostart.
func (w *migrationWatch) adopt(ctx context.Context, d watched) {
	if !w.files.exists(arrivalLink(d.UUID)) {
		return
	}
	p, err := loadPermits(ctx, w.files, d.UUID)
	if err == nil {
		err = p.adoptAutostart(ctx, d.handle)
	}
	if err = errors.Join(err, w.files.Remove(ctx, arrivalLink(d.UUID))); err != nil {
		w.log.Warn("a guest that has migrated here may lack its autostart until the next sync", "domain", d.Name, "error", err)
	}
}
