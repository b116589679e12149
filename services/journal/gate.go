package journal

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// gateLook is how often those who wait at a gate look whether it has opened.
const gateLook = 50 * time.Millisecond

// want is a quorum that is wanting, and since when by this process's clock.
type want struct {
	why   error
	since time.Time
}

// after returns why the quorum is wanting if it has been for so long; nil for a nil want.
func (w *want) after(d time.Duration) error {
	if w == nil || time.Since(w.since) < d {
		return nil
	}
	return w.why
}

// gate keeps changes out of the log while a quorum is wanting. They wait together: once the quorum has been
// wanting for long enough, they are refused at once until it is back.
type gate struct {
	timeouts   writerTimeouts
	logger     *slog.Logger
	replicated bool // the log needs a quorum
	// masters is that of the directory's copies, and log that of the servers which keep its log; nil: it is there.
	masters, log atomic.Pointer[want]
	parked       parked
}

// shut reports whether a change that came now would have to wait, or be refused.
func (w *writer) shut() bool { return w.gate.masters.Load() != nil || w.gate.log.Load() != nil }

// LogOutage returns an error while a replicated log leaves an append unanswered, even if only for an election.
func (w *writer) LogOutage() error { return w.gate.log.Load().after(0) }

// logRefusal returns an error once the log has been silent for too long.
func (g *gate) logRefusal() error { return g.log.Load().after(g.timeouts.Quorum) }

// wanting returns the quorum that status is to show as lost; an election is only a pause.
func (w *writer) wanting() error {
	g := &w.gate
	return cmp.Or(g.log.Load().after(g.timeouts.Election), g.masters.Load().after(0))
}

// whileHeard returns a context that ends with the cause [gate.logRefusal], for one who waits for the log.
func (w *writer) whileHeard(ctx context.Context) (_ context.Context, stop func()) {
	if !w.gate.replicated {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for wait.Sleep(ctx, gateLook) {
			if err := w.gate.logRefusal(); err != nil {
				cancel(fault.New(fault.NoQuorum, "%w; what was begun goes on when it is back", err))
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// pass returns when a change of a use may be given a place in the log, or why it is refused.
func (w *writer) pass(ctx context.Context, u diskspace.Use) error {
	g := &w.gate
	for w.shut() {
		masters, log := g.masters.Load(), g.log.Load()
		// Copies fill alike. Where that has cost the quorum, only what makes room brings it back.
		if log == nil && u == diskspace.Release && diskspace.FullDisk(w.log.Room(diskspace.Again, 0)) != "" {
			return nil
		}
		if err := cmp.Or(w.failed(), log.after(g.timeouts.Quorum), masters.after(g.timeouts.Quorum)); err != nil {
			return err
		}
		if !wait.Sleep(ctx, gateLook) {
			return ctx.Err()
		}
	}
	return nil
}

// SetMastersOutage blocks changes because the directory's masters lack a quorum, or unblocks them if outage is nil.
func (w *writer) SetMastersOutage(outage *want) {
	switch previous := w.gate.masters.Swap(outage); {
	case previous == outage:
	case outage == nil:
		w.gate.logger.Info("the masters have a quorum again")
	default:
		w.gate.logger.Error("writers wait, and are refused if it lasts", "error", outage.why)
	}
}
