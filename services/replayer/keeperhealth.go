package replayer

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/store/applier"
)

// health is what a seated copy says of itself in POSITIONS: its condition, how far it has committed, and whether
// the journal is to wait for it.
type health struct {
	dir      *directory
	standing *standing
	heads    *ownerHeads
	filling  *atomic.Bool // the owner has registered the copy, and speaks for it
	pulse    pulse

	changed  chan struct{} // signalled when there may be something to tell
	reported chan struct{} // closed when a condition was published

	mu     sync.Mutex
	opened verdict // as the last opening has ended, or gone; zero before the first
	waits  error   // what keeps the copy from going on besides
	pace   pace
	level  time.Time // when the copy was last seen to have applied all
	// dropped is set from when the journal does not wait for the copy until it does again, and continues the files.
	dropped bool
}

// set notes what an opening of the files has shown.
func (h *health) set(condition events.Condition, cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.opened, h.waits = verdict{condition: condition, cause: cause}, nil
	signal(h.changed)
}

// presumeSound is set for files of which nothing is known yet.
func (h *health) presumeSound() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.opened.condition = cmp.Or(h.opened.condition, events.CopySound)
	signal(h.changed)
}

// failed notes why the files are of no use as they are. The first cause stands until they are sound again: what
// fails of each try is only shown.
func (h *health) failed(err error) {
	switch was := h.last(); {
	case errors.Is(err, errAbsent):
		h.set(events.CopyAbsent, nil)
	case was.condition == events.CopyFaulty:
		h.waitsFor(err)
	default:
		h.dir.Log.Error("this node's copy failed", "error", err)
		h.set(events.CopyFaulty, err)
	}
}

func (h *health) waitsFor(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.waits = err
}

func (h *health) last() verdict {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.opened
}

// vote returns what files in a condition are good for. Those that the journal may leave behind could not take over.
func (h *health) vote(files verdict) verdict {
	h.mu.Lock()
	defer h.mu.Unlock()
	if files.condition == events.CopySound && h.dropped {
		return verdict{condition: events.CopyFaulty, cause: errDropped}
	}
	return files
}

// judge returns the condition of the files now.
func (h *health) judge(now time.Time) verdict {
	own := h.standing.copy()
	head, _ := h.heads.newest()
	v := h.last()
	if own == nil || v.condition != events.CopySound {
		return v
	}
	v, marks := judgeOpen(own.Replica, h.standing.shortage()), own.Tail.Marks()
	h.mu.Lock()
	defer h.mu.Unlock()
	if marks.Applied.Position >= max(head.Logged.Position, marks.Logged.Position) {
		h.level = now
	}
	// What was taken counts, not what was applied: that may be held back on purpose.
	h.pace = h.pace.next(head.Safe.Bytes-min(head.Safe.Bytes, marks.Logged.Bytes), cmp.Or(h.heads.limit.Load(), unboundBytes), now, h.dir.timeouts.Slow)
	switch stuck := h.pulse.stuck(own); {
	case v.cause != nil:
	case stuck != nil:
		return verdict{condition: events.CopyFaulty, cause: stuck}
	case h.pace.slow:
		return verdict{condition: events.CopyFaulty, cause: errSlow}
	}
	return v
}

// tell publishes what changes until ctx ends. It ends the keeper when the seat is fenced.
func (h *health) tell(ctx context.Context) {
	reported := sync.OnceFunc(func() { close(h.reported) })
	for ctx.Err() == nil {
		again := wait.After(conditionAge)
		if v := h.judge(time.Now()); v.condition != "" {
			err := h.spareJournal(ctx, v.condition)
			if v = h.vote(v); err == nil {
				err = h.dir.Report(ctx, v.condition, v.cause)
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
			h.pulse.feel(h.standing.copy())
		case <-ctx.Done():
		}
	}
}

// spareJournal says that the journal is to wait for the copy no more, or again.
func (h *health) spareJournal(ctx context.Context, condition events.Condition) error {
	if h.filling.Load() {
		return nil
	}
	said, known := h.dir.Service.Clients.Own(h.dir.ID)
	own, was := h.standing.copy(), known && said.State == events.ClientConnected
	head, _ := h.heads.newest()
	mark, reached := said.Mark, head.Logged.Bytes
	if own != nil {
		marks := own.Tail.Marks()
		mark = marks.Committed
		if delay, _ := h.dir.ownersDelay(); delay > 0 { // the owner keeps as much for itself
			reached -= min(reached, marks.Logged.Bytes-marks.Applied.Bytes)
		}
	}
	wanted := (was || own != nil) && awaited(was, condition, reached-min(reached, mark.Bytes), cmp.Or(h.heads.limit.Load(), unboundBytes))
	if wanted != was {
		if err := h.announce(ctx, mark, wanted, wanted); err != nil {
			return err
		}
	}
	h.mu.Lock()
	dropped := h.dropped || known && !was || !wanted && condition != events.CopyAbsent
	h.mu.Unlock()
	if dropped && wanted && own != nil {
		dropped = !journalContinues(ctx, own, mark, h.dir.timeouts.OwnerRequest)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropped = dropped
	return nil
}

// journalContinues reports whether the journal is known to go on from a mark of a copy.
func journalContinues(ctx context.Context, own *ownCopy, mark events.Mark, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := applier.Find(ctx, own.Journal, mark)
	return err == nil
}

// join makes the copy a client of the journal, unless it is one.
func (h *health) join(ctx context.Context, committed events.Mark) error {
	said, known := h.dir.Service.Clients.Own(h.dir.ID)
	if !known {
		return h.announce(ctx, committed, true, true)
	}
	if said.Mark.Same(committed) && said.Role == events.Slave && !said.Copying {
		return nil
	}
	return h.committed(ctx, committed)
}

// committed announces a commit position.
func (h *health) committed(ctx context.Context, mark events.Mark) error {
	return h.announce(ctx, mark, !h.dir.Service.Disconnected(h.dir.ID, h.dir.Service.Clients.Self()), false)
}

// announce publishes a position. anew lets a client in again that the journal did not wait for.
func (h *health) announce(ctx context.Context, mark events.Mark, connected, anew bool) error {
	position := h.dir.Position(events.Slave, mark)
	if position.Registered = anew; !connected {
		position.State = events.ClientDisconnected
	}
	return h.dir.Tenure.Announce(ctx, position)
}
