package standby

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/services/replayer/internal/follow"
)

// healthReporter publishes a standby's state in POSITIONS: its condition, its commit position, and whether the journal
// should wait for it.
type healthReporter struct {
	dir     *follow.Directory
	status  *follow.Status
	heads   *OwnerHeads
	filling *atomic.Bool // during a rebuild the owner maintains the copy's registration

	changed  chan struct{} // signalled when there may be something to publish
	reported chan struct{} // closed when a condition was published

	mu        sync.Mutex
	opened    host.Health // the result of the last opening; zero before the first
	blockedBy error       // any other error that blocks the copy
	pace      follow.Pace
	caughtUp  time.Time // when the copy last had applied everything
	// dropped is set when the journal stops waiting for the copy, and cleared when it waits again and continues the files.
	dropped bool
}

// set records the result of opening the files.
func (h *healthReporter) set(condition events.Condition, cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.opened = host.Health{Condition: condition, Cause: cause}
	h.blockedBy = nil
	wait.Wake(h.changed)
}

// presumeHealthy sets the condition to healthy if none is known yet.
func (h *healthReporter) presumeHealthy() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.opened.Condition = cmp.Or(h.opened.Condition, events.CopySound)
	wait.Wake(h.changed)
}

// recordFailure records why the files are unusable. The first cause stays until they are healthy again. The errors of
// later attempts appear only in the status.
func (h *healthReporter) recordFailure(err error) {
	switch was := h.lastOpening(); {
	case errors.Is(err, errAbsent):
		h.set(events.CopyAbsent, nil)
	case was.Condition == events.CopyFaulty:
		h.setBlocked(err)
	default:
		h.dir.Log.Error("this node's copy failed", "error", err)
		h.set(events.CopyFaulty, err)
	}
}

func (h *healthReporter) setBlocked(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.blockedBy = err
}

func (h *healthReporter) lastOpening() host.Health {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.opened
}

// effective returns the health to publish, given the health of the files. A copy that the journal does not wait for is
// faulty, because it could not take over.
func (h *healthReporter) effective(files host.Health) host.Health {
	h.mu.Lock()
	defer h.mu.Unlock()
	if files.Condition == events.CopySound && h.dropped {
		return host.Faulty(follow.ErrDropped)
	}
	return files
}

// evaluate returns the standby's current health. It is faulty if its files have a fault, its disk hangs, or it lags too
// far. As a side effect, evaluate updates the record of whether the copy keeps up (h.pace), and of when it last had
// applied everything (h.caughtUp).
func (h *healthReporter) evaluate(now time.Time) host.Health {
	own := h.status.Copy()
	head, _ := h.heads.newest()
	files := h.lastOpening()
	if own == nil || files.Condition != events.CopySound {
		return files
	}
	files = follow.HealthOf(own, h.status.Shortage())
	marks := own.Applier.Marks()

	h.mu.Lock()
	defer h.mu.Unlock()
	if marks.Applied.Position >= max(head.Logged.Position, marks.Logged.Position) {
		h.caughtUp = now
	}
	// Compare with the logged mark, not the applied one, which a delay may hold back.
	lagBytes := head.Safe.Bytes - min(head.Safe.Bytes, marks.Logged.Bytes)
	limit := cmp.Or(h.heads.JournalLimit.Load(), follow.UnlimitedBytes)
	h.pace = h.pace.Next(lagBytes, limit, now, h.dir.Timeouts.Slow)

	stuck := own.Stalled()
	switch {
	case files.Cause != nil: // a fault of the files takes precedence
	case stuck != nil:
		return host.Faulty(stuck)
	case h.pace.Slow:
		return host.Faulty(follow.ErrSlow)
	}
	return files
}

// run publishes changes until ctx ends. It stops the standby when the seat is fenced.
func (h *healthReporter) run(ctx context.Context) {
	reported := sync.OnceFunc(func() { close(h.reported) })
	for ctx.Err() == nil {
		again := wait.After(follow.ConditionInterval)
		if health := h.evaluate(time.Now()); health.Condition != "" {
			err := h.updateRegistration(ctx, health.Condition)
			health = h.effective(health) // updateRegistration may have changed dropped
			if err == nil {
				err = h.dir.Report(ctx, health)
			}
			if err == nil {
				reported()
			}
			if errors.Is(err, applier.ErrFenced) {
				h.dir.Cancel()
			} else if err != nil && ctx.Err() == nil {
				h.dir.Log.Warn("the condition of this node's copy is not published yet", "error", err)
			}
		}
		select {
		case <-h.changed:
		case <-again:
			h.status.Copy().ProbeDisk()
		case <-ctx.Done():
		}
	}
}

// updateRegistration decides whether the journal should wait for this standby before it trims, and publishes any
// change. That depends on the standby's condition and lag; see [follow.JournalShouldWait]. It also publishes if another
// release wrote the standby's record, because an idle standby makes no commit that would replace the record.
//
// Finally it updates h.dropped, which makes the standby count as faulty. That is set when the journal stops waiting,
// and cleared only when the journal waits again and still has the messages that the standby needs.
func (h *healthReporter) updateRegistration(ctx context.Context, condition events.Condition) error {
	if h.filling.Load() { // during a rebuild, the owner maintains the copy's registration
		return nil
	}
	record, known := h.dir.Service.Followers.Own(h.dir.ID)
	own := h.status.Copy()
	connected := known && record.State == events.ClientConnected
	head, _ := h.heads.newest()
	mark, reached := record.Mark, head.Logged.Bytes
	if own != nil {
		marks := own.Applier.Marks()
		mark = marks.Committed
		// Messages that a delay holds back do not count as lag, because the owner retains them anyway.
		if delay, _ := h.dir.OwnerDelay(); delay > 0 {
			reached -= min(reached, marks.Logged.Bytes-marks.Applied.Bytes)
		}
	}

	lagBytes := reached - min(reached, mark.Bytes)
	limit := cmp.Or(h.heads.JournalLimit.Load(), follow.UnlimitedBytes)
	wanted := (connected || own != nil) && follow.JournalShouldWait(connected, condition, lagBytes, limit)
	// A standby that is cut off from the owner gets no heads, and so sees no lag. It must not ask again and again for
	// messages that it cannot read, or that have been trimmed. The check uses the logged mark, because the journal of a
	// busy directory may be trimmed past each checkpoint of a standby for which it does not wait.
	wasDisconnected := known && !connected
	if wasDisconnected && wanted {
		wanted = journalContinues(ctx, own, own.Applier.Marks().Logged, h.dir.Timeouts.OwnerRequest)
	}
	// An owner of release 0.6.0 logs only entries that the stored record of each copy can read.
	readsLess := known && record.Reads != events.RevisionNewest
	if wanted != connected || readsLess {
		reconnect := wanted && !connected
		if err := h.announce(ctx, mark, wanted, reconnect); err != nil {
			return err
		}
	}

	isDisconnected := !wanted && condition != events.CopyAbsent
	h.mu.Lock()
	dropped := h.dropped || wasDisconnected || isDisconnected
	h.mu.Unlock()
	if dropped && wanted && own != nil {
		dropped = !journalContinues(ctx, own, mark, h.dir.Timeouts.OwnerRequest)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropped = dropped
	return nil
}

// journalContinues reports whether the journal is known to continue mark.
func journalContinues(ctx context.Context, own *follow.Copy, mark events.Mark, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := applier.Find(ctx, own.Journal, mark)
	return err == nil
}

// join registers the standby as a follower of the journal, at the mark committed. If the standby is registered already,
// join only brings its record up to date, and does not change whether the journal waits for it.
func (h *healthReporter) join(ctx context.Context, committed events.Mark) error {
	record, known := h.dir.Service.Followers.Own(h.dir.ID)
	if !known {
		// This is a new registration, and the journal is to wait for the standby.
		return h.announce(ctx, committed, true, true)
	}
	if record.Mark.Same(committed) && record.Role == events.Slave && !record.Copying {
		return nil
	}
	return h.announceCommitted(ctx, committed)
}

// announceCommitted publishes a commit position, without changing whether the journal waits for the copy.
func (h *healthReporter) announceCommitted(ctx context.Context, mark events.Mark) error {
	connected := !h.dir.Service.Disconnected(h.dir.ID, h.dir.Service.Followers.Self())
	return h.announce(ctx, mark, connected, false)
}

// announce publishes mark as the standby's commit position. connected says whether the journal is to wait for the
// standby before it trims. register marks the record as a new registration, which readmits a standby that the journal
// had stopped waiting for.
func (h *healthReporter) announce(ctx context.Context, mark events.Mark, connected, register bool) error {
	position := h.dir.Position(events.Slave, mark)
	position.Registered = register
	if !connected {
		position.State = events.ClientDisconnected
	}
	return h.dir.Token.Announce(ctx, position)
}
