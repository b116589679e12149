package writer

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// undecided lists the changes that wait for a quorum, before or after they get a position in a replicated log. Such a
// change can outlast its request and its session. Reads of its range wait for it, because a client that had read the old
// data would otherwise see the change appear later.
type undecided struct {
	decided wait.Signal

	mu      sync.Mutex
	changes []Access // oldest first
	dropped uint64   // how many older changes have been removed from the list
	failure error    // why the rest will never be decided by this writer
}

// Access is the range of an image that a request reads or changes.
type Access struct {
	Image          events.ImageID
	Offset, Length uint64
	// Session identifies the client's session. It is nil for a placed change, whose request can fail before it is decided.
	Session any
}

// waitsFor reports whether the read a must wait for a change whose outcome is not known yet. It must if their ranges
// overlap, unless the change is held back in the reader's own session. That client is still waiting for the change's
// answer, so it accepts either the old data or the new.
func (a Access) waitsFor(change Access) bool {
	overlaps := change.Offset < a.Offset+a.Length && a.Offset < change.Offset+change.Length
	return overlaps && change.Image == a.Image && change.Session != a.Session
}

func (u *undecided) add(change Access) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.changes = append(u.changes, change)
}

// drop forgets the oldest changes, which readers now see or never will.
func (u *undecided) drop(count int) {
	if count == 0 {
		return
	}
	u.mu.Lock()
	u.changes = slices.Delete(u.changes, 0, count)
	u.dropped += uint64(count)
	u.mu.Unlock()
	u.decided.Notify()
}

func (u *undecided) fail(err error) {
	u.mu.Lock()
	u.failure = err
	u.mu.Unlock()
	u.decided.Notify()
}

// lastBefore returns the number of the newest change in u that a read must wait for, because the change overlaps the
// read and its outcome is not known yet. Changes are numbered from 1 in the order of their arrival. Zero means that the
// read need not wait.
func (u *undecided) lastBefore(read Access) uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, c := range slices.Backward(u.changes) {
		if read.waitsFor(c) {
			return u.dropped + uint64(i) + 1
		}
	}
	return 0
}

// isDecided reports whether the outcome of a change is known. number is the change's number, as lastBefore returns it.
// An error says why this writer will never know the outcome.
func (u *undecided) isDecided(number uint64) (bool, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if number <= u.dropped {
		return true, nil
	}
	return false, u.failure
}

// decide releases the reads that wait for the changes of a batch, now that the batch is logged. Only a replicated
// journal makes reads wait for queued changes. Readers see a run only after its last part, so if the batch ends inside
// a run, its changes are counted in w.end.unseen and released later.
func (w *Writer) decide(b *openBatch) {
	// Without replication, w.end must not even be read. Only the current publisher may use it, and a direct publish has
	// handed publishing back before it gets here.
	if !w.gate.replicated {
		return
	}
	w.end.unseen += b.undecided
	if !w.end.inRun {
		w.undecided.drop(w.end.unseen)
		w.end.unseen = 0
	}
}

var errUndecidedRead = fault.New(fault.NoQuorum, "%w; an earlier write to this range may still take effect when it is back", bus.ErrNoQuorum)

// AwaitDecided waits until the outcome of every earlier change to the range of a read is known. Without a quorum, a
// change may take effect long after its request has failed, and a client that had read the old data would then see the
// data change. The wait ends with an error after Timeouts.Quorum, like that of the changes, because a waiting read
// occupies a worker that other reads need.
func (w *Writer) AwaitDecided(ctx context.Context, read Access) error {
	g := &w.gate
	if g.parked.nonEmpty.Load() {
		if err := g.await(ctx, &g.parked.undecided, read); err != nil {
			return err
		}
	}
	if !g.replicated {
		return nil
	}
	return g.await(ctx, &w.undecided, read)
}

// await waits until those changes in u that the read must wait for are decided. It fails after Timeouts.Quorum, which
// counts from the start of the log's outage if there is one.
func (g *quorumGate) await(ctx context.Context, u *undecided, read Access) error {
	number := u.lastBefore(read)
	if number == 0 {
		return nil
	}
	left := g.timeouts.Quorum
	if outage := g.log.Load(); outage != nil {
		left -= time.Since(outage.Since)
	}
	timeout := time.NewTimer(left)
	defer timeout.Stop()
	for {
		changed := u.decided.Watch()
		if decided, err := u.isDecided(number); decided || err != nil {
			return err
		}
		select {
		case <-changed:
		case <-timeout.C:
			return errUndecidedRead
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
