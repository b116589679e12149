package attach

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

// bootMark is a file that exists in the copy's folder while clients may have been acknowledged unsynced writes. It
// contains the machine's boot ID. If the next opening finds another ID, the machine lost power. If it finds the same
// one, only the process died, which loses nothing.
const bootMark = "answering"

// ThisBoot returns an ID for this boot of the machine. If the system has none, each start of the process counts as a
// boot.
func ThisBoot() string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		random, _ := site.NewID() // without an ID, all boots look alike
		return random
	}
	return strings.TrimSpace(string(id))
}

func (r *Server) BootMarkPath() string { return filepath.Join(r.cfg.Dir.Folder(), bootMark) }

// markBoot writes the boot mark, before anything is acknowledged to a client. The caller holds the operation lock.
func (r *Server) markBoot() error {
	boot := r.cfg.Boot
	switch {
	case r.bootMarked:
		return nil
	case r.recoveryUnlogged:
		boot = ""
	case r.cfg.Durable:
		return nil
	}
	err := vfs.WriteWhole(r.cfg.Dir.Service.FS, r.BootMarkPath(), []byte(boot))
	r.bootMarked = err == nil
	return err
}

// UnmarkBoot removes the boot mark, once all acknowledged writes are safe. A leftover mark only costs an unnecessary
// recovery window. It does nothing on a nil Server.
func (r *Server) UnmarkBoot() {
	if r != nil && r.bootMarked && !r.recoveryUnlogged {
		_ = r.cfg.Dir.Service.FS.Remove(r.BootMarkPath())
	}
}

// BeginRecovery opens the recovery window if the journal may lack acknowledged requests.
func (r *Server) BeginRecovery(ctx context.Context) error {
	l := &r.cfg
	fsys, claim, table := l.Dir.Service.FS, l.Claim(), r.table.All()
	boot, err := vfs.ReadWhole(fsys, r.BootMarkPath())
	powerLost := claim.Reason == events.TagOpened && !errors.Is(err, fs.ErrNotExist) && string(boot) != l.Boot
	if table.Recovering || len(r.awaitedClients()) > 0 && (powerLost || claim.Reason == events.TagForced || claim.Reason == events.TagLost) {
		if err := r.withLock(ctx, func(context.Context) error { return r.openWindow() }); err != nil {
			return err
		}
	}
	if err == nil && !r.recoveryUnlogged {
		_ = fsys.Remove(r.BootMarkPath()) // from here on the journal records whether a recovery is due
	}
	return nil
}

// awaitedClients returns the clients that a recovery would wait for.
func (r *Server) awaitedClients() (ids []events.ClientID) {
	for id, c := range r.table.All().Clients {
		if _, isAway := r.away(id); isAway && c.Gap == 0 && (!c.Evicted || len(c.Holds) > 0) {
			ids = append(ids, id)
		}
	}
	return ids
}

// openWindow begins a recovery, unless there has been one. The caller holds the operation lock.
func (r *Server) openWindow() error {
	if wait.Fired(r.window.opened) {
		return nil
	}
	l, expected, length := &r.cfg, r.awaitedClients(), r.table.Policy().Window
	after := l.Claim().Predecessor
	r.window.open(after.Position, length, expected)
	detail := fmt.Sprintf("the journal ended at %v; clients that are away are waited for %v: %v", after.Position, length, expected)
	l.Dir.Log.Warn("a recovery begins", "detail", detail)
	l.Dir.NoteAt("", events.Recovering, after, detail)
	began := events.Notice{What: events.RecoveryBegan}
	err := l.Journal.Room(diskspace.Placed, 0)
	if err == nil {
		err = r.logNotices(began)
	}
	if errors.Is(err, bus.ErrFull) { // the directory must still open for reads
		l.Writer.LogLater(began.Entry())
		r.bootMarked, r.recoveryUnlogged = false, true
		_ = r.markBoot() // each attach retries
		return nil
	}
	return err
}

// suspectLoss opens the window because a client has seen lost entries after a position. It does so only if the loss
// precedes this opening's claim, and other clients may still be reconnecting. The caller holds the operation lock.
func (r *Server) suspectLoss(after events.Position) error {
	if after != r.cfg.Claim().Predecessor.Position || time.Since(r.started) > r.table.Policy().Window {
		return nil
	}
	return errors.Join(r.openWindow(), r.markBoot()) // an unlogged window needs another boot mark
}

// finishRecovery waits for the recovery window, if one opens before ctx ends, and then logs its end and closes it.
func (r *Server) finishRecovery(ctx context.Context) {
	select {
	case <-r.window.opened:
	case <-ctx.Done():
		return
	}
	if r.window.awaitReplays(ctx); ctx.Err() != nil {
		return
	}
	defer r.window.close()
	err := r.withLock(ctx, func(context.Context) error {
		var missed []events.Notice
		for _, id := range r.awaitedClients() {
			if a := r.connOf(id); a == nil || !a.replayed.Load() {
				missed = append(missed, events.Notice{What: events.ClientMissed, Client: id, Gap: r.window.after})
			}
		}
		detail := fmt.Sprintf("%d clients did not come, and may recover later", len(missed))
		r.cfg.Dir.Log.Info("the recovery has ended", "detail", detail)
		r.cfg.Dir.Note(events.Recovered, detail)
		return r.logNotices(append(missed, events.Notice{What: events.RecoveryEnded})...)
	})
	if err != nil && ctx.Err() == nil {
		r.cfg.Dir.Log.Warn("the end of the recovery is not logged: the next opening waits again", "error", err)
	}
}

// tagsMissedMax bounds how far a client's report can advance the tag: about 4,096 openings of the lost primary.
const tagsMissedMax = 1 << 24

// claimAbove claims a tag above a tag from the lost part of the history, unless the current one is above it. Replayed
// versions must precede their new positions, and a site may have missed more tags than [ForcedLead]. The caller holds
// the operation lock.
func (r *Server) claimAbove(lost events.Tag) error {
	l := &r.cfg
	if tag := l.Claim().Tag; lost <= tag || lost-tag > tagsMissedMax || !r.window.isOpen.Load() {
		return nil
	}
	if err := l.Writer.ClaimNext(events.TagOpened, lost); err != nil {
		return err
	}
	return l.Tail.Drain(l.Ops.Context())
}

// checkReplayVersion keeps versions increasing. It refuses a replayed request whose version is not after the versions
// that it builds on, or not before everything that was done without it.
func (r *Server) checkReplayVersion(e events.Entry) error {
	claim := r.cfg.Claim().Mark.Position
	overtaken := !r.window.isOpen.Load() && r.history().ancestry(e.Version) < e.Version
	if e.Version >= claim || overtaken || len(e.Before) > 0 && slices.Max(e.Before) >= e.Version {
		return fault.New(fault.VersionMismatch, "its version %v does not fit into the history before %v", e.Version, claim)
	}
	return nil
}

// Recovering reports whether the recovery window is open.
func (r *Server) Recovering() bool { return r.window.isOpen.Load() }

// HasRecovery reports whether a recovery has begun during this opening, whether or not it has ended.
func (r *Server) HasRecovery() bool { return wait.Fired(r.window.opened) }

// AwaitRecovery returns when the recovery window is not open.
func (r *Server) AwaitRecovery(ctx context.Context) error { return r.window.await(ctx) }
