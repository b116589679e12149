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

// undecided has changes that wait for a quorum, before or after they are placed in a replicated log. Such a change
// can outlast its request and its session. A client that had read the old data meanwhile would see it appear later.
type undecided struct {
	decided wait.Signal

	mu      sync.Mutex
	changes []span // oldest first
	dropped uint64 // how many were before them
	failure error  // why the rest will never be decided by this writer
}

// span is a range of an image.
type span struct {
	image          events.ImageID
	offset, length uint64
}

func (u *undecided) add(s span) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.changes = append(u.changes, s)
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

// lastIn returns the number of the last change that overlaps a range, counted from 1, or zero.
func (u *undecided) lastIn(s span) uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, c := range slices.Backward(u.changes) {
		if c.image == s.image && c.offset < s.offset+s.length && s.offset < c.offset+c.length {
			return u.dropped + uint64(i) + 1
		}
	}
	return 0
}

func (u *undecided) isDecided(number uint64) (bool, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if number <= u.dropped {
		return true, nil
	}
	return false, u.failure
}

var errUndecidedRead = fault.New(fault.NoQuorum, "%w; an earlier write to this range may still take effect when it is back", bus.ErrNoQuorum)

// AwaitDecided returns nil once no change that has arrived by now can still alter a range unseen. It shares the deadline of
// the changes, because a waiting read occupies a worker that other reads need.
func (w *Writer) AwaitDecided(ctx context.Context, image events.ImageID, offset, length uint64) error {
	g, s := &w.gate, span{image, offset, length}
	if g.parked.nonEmpty.Load() {
		if err := g.await(ctx, &g.parked.undecided, s); err != nil {
			return err
		}
	}
	if !g.replicated {
		return nil
	}
	return g.await(ctx, &w.undecided, s)
}

func (g *quorumGate) await(ctx context.Context, u *undecided, s span) error {
	number := u.lastIn(s)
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
