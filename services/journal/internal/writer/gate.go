package writer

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

// gatePollInterval is how often blocked changes check whether the quorum is back.
const gatePollInterval = 50 * time.Millisecond

// Outage is the loss of a quorum. Since is by this process's clock.
type Outage struct {
	Cause error
	Since time.Time
}

// causeAfter returns the cause if the outage has lasted at least d. It returns nil for a nil outage.
func (w *Outage) causeAfter(d time.Duration) error {
	if w == nil || time.Since(w.Since) < d {
		return nil
	}
	return w.Cause
}

// quorumGate blocks changes while there is no quorum. All changes share one deadline, Timeouts.Quorum after the quorum
// was lost. From then on they fail at once, until the quorum returns.
type quorumGate struct {
	timeouts   WriterTimeouts
	logger     *slog.Logger
	replicated bool // the log needs a quorum
	// masters is the outage of the directory's copies, and log that of the servers that store its log. Nil means none.
	masters, log atomic.Pointer[Outage]
	parked       parkedQueue
}

// Blocked reports whether a new change would wait for a quorum, or fail for lack of one.
func (w *Writer) Blocked() bool { return w.gate.masters.Load() != nil || w.gate.log.Load() != nil }

// LogOutage returns an error while a replicated log leaves an append unanswered, even if only for an election.
func (w *Writer) LogOutage() error { return w.gate.log.Load().causeAfter(0) }

// logRefusal returns an error once the log has been unresponsive for Timeouts.Quorum.
func (g *quorumGate) logRefusal() error { return g.log.Load().causeAfter(g.timeouts.Quorum) }

// QuorumLost returns the outage that the status should show, or nil. An election is only a pause, and does not count.
func (w *Writer) QuorumLost() error {
	g := &w.gate
	return cmp.Or(g.log.Load().causeAfter(g.timeouts.Election), g.masters.Load().causeAfter(0))
}

// UntilLogTimeout returns a context that is canceled, with a [fault.NoQuorum] cause, once a replicated log has been
// unresponsive for Timeouts.Quorum.
func (w *Writer) UntilLogTimeout(ctx context.Context) (_ context.Context, stop func()) {
	if !w.gate.replicated {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for wait.Sleep(ctx, gatePollInterval) {
			if err := w.gate.logRefusal(); err != nil {
				cancel(fault.New(fault.NoQuorum, "%w; what was begun goes on when it is back", err))
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// passQuorumGate returns nil when a change of class u may be placed, or the error with which it is refused.
func (w *Writer) passQuorumGate(ctx context.Context, u diskspace.Use) error {
	g := &w.gate
	for w.Blocked() {
		masters, log := g.masters.Load(), g.log.Load()
		// The copies' disks fill up together. If that has cost the quorum, only changes that free space can restore it.
		if log == nil && u == diskspace.Release && diskspace.FullDisk(w.log.Room(diskspace.Again, 0)) != "" {
			return nil
		}
		if err := cmp.Or(w.Err(), log.causeAfter(g.timeouts.Quorum), masters.causeAfter(g.timeouts.Quorum)); err != nil {
			return err
		}
		if !wait.Sleep(ctx, gatePollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// SetMastersOutage blocks changes because the directory's masters lack a quorum, or unblocks them if outage is nil.
func (w *Writer) SetMastersOutage(outage *Outage) {
	switch previous := w.gate.masters.Swap(outage); {
	case previous == outage:
	case outage == nil:
		w.gate.logger.Info("the masters have a quorum again")
	default:
		w.gate.logger.Error("writers wait, and are refused if it lasts", "error", outage.Cause)
	}
}
