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

// undecided has the changes that are placed in a replicated log, but neither logged nor definitely refused. Such a change
// can outlast its request and its session. A client that had read the old data meanwhile would see it appear later.
type undecided struct {
	decided wait.Signal

	mu      sync.Mutex
	changes []placedChange // oldest first
	dropped uint64         // how many were before them
	failure error          // why the rest will never be decided by this writer
}

type placedChange struct {
	image          events.ImageID
	offset, length uint64
}

func (u *undecided) add(c *Change) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.changes = append(u.changes, placedChange{c.Image.ID(), c.Offset, c.Length})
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
func (u *undecided) lastIn(image events.ImageID, offset, length uint64) uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, c := range slices.Backward(u.changes) {
		if c.image == image && c.offset < offset+length && offset < c.offset+c.length {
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

// AwaitDecided returns nil once no change that is placed by now can still alter a range unseen. It fails after
// Timeouts.Quorum.
func (w *Writer) AwaitDecided(ctx context.Context, image events.ImageID, offset, length uint64) error {
	if !w.gate.replicated {
		return nil
	}
	number := w.undecided.lastIn(image, offset, length)
	if number == 0 {
		return nil
	}
	timeout := time.NewTimer(w.gate.timeouts.Quorum)
	defer timeout.Stop()
	for {
		changed := w.undecided.decided.Watch()
		if decided, err := w.undecided.isDecided(number); decided || err != nil {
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
