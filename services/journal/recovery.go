package journal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
)

// bootMark is a file in a copy's folder while clients may have been answered what is not synced. It names the
// machine's boot: who finds it after another boot knows of a power loss, and who finds it in the same one that only a
// process has died, which loses nothing.
const bootMark = "answering"

// thisBoot returns what tells this boot of the machine from others. Where the system does not say, each start of the
// process is taken for one.
func thisBoot() string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		random, _ := site.NewID() // without one, every boot is like the last
		return random
	}
	return strings.TrimSpace(string(id))
}

func (r *reception) bootMarkPath() string { return filepath.Join(r.cfg.Dir.Folder(), bootMark) }

// markBoot comes before a client is answered anything. It is called in a turn.
func (r *reception) markBoot() error {
	boot := r.cfg.Boot
	switch {
	case r.marked:
		return nil
	case r.unlogged:
		boot = ""
	case r.cfg.Durable:
		return nil
	}
	err := vfs.WriteWhole(r.cfg.Dir.Service.FS, r.bootMarkPath(), []byte(boot))
	r.marked = err == nil
	return err
}

// unmarkBoot follows when all that was answered is safe. A mark that stays costs a window that is not needed.
func (r *reception) unmarkBoot() {
	if r != nil && r.marked && !r.unlogged {
		_ = r.cfg.Dir.Service.FS.Remove(r.bootMarkPath())
	}
}

// beginRecovery opens the window if answered requests can be missing.
func (r *reception) beginRecovery(ctx context.Context) error {
	l := &r.cfg
	fsys, claim, table := l.Dir.Service.FS, l.Claim(), r.table.All()
	boot, err := vfs.ReadWhole(fsys, r.bootMarkPath())
	powerLost := claim.Reason == events.TagOpened && !errors.Is(err, fs.ErrNotExist) && string(boot) != l.Boot
	if table.Recovering || len(r.expected()) > 0 && (powerLost || claim.Reason == events.TagForced || claim.Reason == events.TagLost) {
		if err := r.alone(ctx, func(context.Context) error { return r.openWindow() }); err != nil {
			return err
		}
	}
	if err == nil && !r.unlogged {
		_ = fsys.Remove(r.bootMarkPath()) // the journal says from here on whether a recovery is due
	}
	return nil
}

// expected returns the clients that a recovery would wait for.
func (r *reception) expected() (ids []events.ClientID) {
	for id, c := range r.table.All().Clients {
		if _, isAway := r.away(id); isAway && c.Gap == 0 && (!c.Evicted || len(c.Holds) > 0) {
			ids = append(ids, id)
		}
	}
	return ids
}

// openWindow is called in a turn.
func (r *reception) openWindow() error {
	if wait.Fired(r.window.opened) {
		return nil
	}
	l, expected, length := &r.cfg, r.expected(), r.table.Policy().Window
	after := l.Claim().Predecessor
	r.window.open(after.Position, length, expected)
	detail := fmt.Sprintf("the journal ended at %v; clients that are away are waited for %v: %v", after.Position, length, expected)
	l.Dir.Log.Warn("a recovery begins", "detail", detail)
	l.Dir.NoteAt("", events.Recovering, after, detail)
	began := events.Notice{What: events.RecoveryBegan}
	err := l.Journal.Room(diskspace.Placed, 0)
	if err == nil {
		err = r.note(began)
	}
	if errors.Is(err, bus.ErrFull) { // the directory is to open for reads
		l.Writer.owe(began.Entry())
		r.marked, r.unlogged = false, true
		_ = r.markBoot() // each attach tries again
		return nil
	}
	return err
}

// suspectLoss opens the window for a client that has seen what is lost behind a position, if nothing else has told
// of that and others may still be on their way. It is called in a turn.
func (r *reception) suspectLoss(after events.Position) error {
	if after != r.cfg.Claim().Predecessor.Position || time.Since(r.began) > r.table.Policy().Window {
		return nil
	}
	return errors.Join(r.openWindow(), r.markBoot()) // a window that is not logged needs another mark
}

// recover sees the window to its end, if one is opened before ctx ends.
func (r *reception) recover(ctx context.Context) {
	select {
	case <-r.window.opened:
	case <-ctx.Done():
		return
	}
	if r.window.elapse(ctx); ctx.Err() != nil {
		return
	}
	defer r.window.close()
	err := r.alone(ctx, func(context.Context) error {
		var missed []events.Notice
		for _, id := range r.expected() {
			if a := r.attachment(id); a == nil || !a.replayed.Load() {
				missed = append(missed, events.Notice{What: events.ClientMissed, Client: id, Gap: r.window.after})
			}
		}
		detail := fmt.Sprintf("%d clients did not come, and may recover later", len(missed))
		r.cfg.Dir.Log.Info("the recovery has ended", "detail", detail)
		r.cfg.Dir.Note(events.Recovered, detail)
		return r.note(append(missed, events.Notice{What: events.RecoveryEnded})...)
	})
	if err != nil && ctx.Err() == nil {
		r.cfg.Dir.Log.Warn("the end of the recovery is not logged: the next opening waits again", "error", err)
	}
}

// tagsMissedMax bounds how far a client's word moves the tags on: about 4,096 openings of the lost primary.
const tagsMissedMax = 1 << 24

// outnumber claims a tag above one of the lost part of a history, unless the present one is: the versions that are
// replayed must lie before their positions. A site may have missed more tags than [forcedLead]. It is called in a turn.
func (r *reception) outnumber(lost events.Tag) error {
	l := &r.cfg
	if tag := l.Claim().Tag; lost <= tag || lost-tag > tagsMissedMax || !r.window.isOpen.Load() {
		return nil
	}
	if err := l.Writer.claimNext(events.TagOpened, lost); err != nil {
		return err
	}
	return l.Tail.Drain(l.Ops.Context())
}

// replayable refuses a version that would not lie behind those before it, and before all that was done without it.
// Versions only grow.
func (r *reception) replayable(e events.Entry) error {
	claim := r.cfg.Claim().Mark.Position
	overtaken := !r.window.isOpen.Load() && r.history().ancestry(e.Version) < e.Version
	if e.Version >= claim || overtaken || len(e.Before) > 0 && slices.Max(e.Before) >= e.Version {
		return fault.New(fault.VersionMismatch, "its version %v does not fit into the history before %v", e.Version, claim)
	}
	return nil
}

// Recovering reports whether the recovery window is open.
func (r *reception) Recovering() bool { return r.window.isOpen.Load() }

// HasRecovery reports whether a recovery has begun during this opening, whether or not it has ended.
func (r *reception) HasRecovery() bool { return wait.Fired(r.window.opened) }

// AwaitRecovery returns when the recovery window is not open.
func (r *reception) AwaitRecovery(ctx context.Context) error { return r.window.await(ctx) }
