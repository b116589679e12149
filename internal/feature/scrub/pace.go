package scrub

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// readsInFlight is how many objects a pass checks at a time while nothing restrains it. With one, the disk would idle
	// while checksums are computed.
	readsInFlight = 4
	// quietDelay is how long after the last I/O of a guest a node counts as busy.
	quietDelay = 100 * time.Millisecond
	// yieldFactor is the ratio of the pause after a step to the step's duration at a busy node. yieldMax bounds that pause.
	yieldFactor = 4
	yieldMax    = 2 * time.Second
)

// Node is what the scrubs of all copies at a node share.
type Node struct {
	leading, reading turn // of automatic scrubs
	polling          turn // see [Scrubber.FollowSources]
	used             atomic.Bool

	mu       sync.Mutex
	lastUsed time.Time // when used was last found set
}

// NewNode returns an idle node.
func NewNode() *Node {
	return &Node{leading: make(turn, 1), reading: make(turn, 1), polling: make(turn, 1)}
}

// Use records that a guest has read, or an applier has written, so that scrubs yield. It is cheap enough for every
// request, and does nothing at a nil node.
func (n *Node) Use() {
	if n != nil && !n.used.Load() {
		n.used.Store(true)
	}
}

// Busy reports whether guests use the node now, for other work that yields to them.
func (n *Node) Busy() bool { return n.busy(time.Now()) }

// busy reports whether the node was used recently.
func (n *Node) busy(now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.used.Swap(false) {
		n.lastUsed = now
	}
	return now.Sub(n.lastUsed) < quietDelay
}

// turn is a lock that is taken by sending, so that a select can wait for it. Goroutines get it in order.
type turn chan struct{}

func (t turn) release() { <-t }

// period returns how long a step and the pause after it take together. The step took work, and read bytes.
func period(work time.Duration, bytes, bandwidth uint64, busy bool) time.Duration {
	total := work
	if busy {
		total += min(yieldFactor*work, yieldMax)
	}
	if bandwidth > 0 {
		total = max(total, time.Duration(float64(bytes)/float64(bandwidth)*float64(time.Second)))
	}
	return total
}

// pacer keeps a pass within its bandwidth, and makes it yield to guests.
type pacer struct {
	node *Node
	// bandwidth returns the limit, and a channel that is closed when it may have changed.
	bandwidth func() (uint64, <-chan struct{})
	began     time.Time // the current step
	width     int       // how many reads may be in flight
}

func newPacer(node *Node, bandwidth func() (uint64, <-chan struct{})) *pacer {
	node.used.Store(false) // it may have been set long ago
	return &pacer{node: node, bandwidth: bandwidth, began: time.Now(), width: 1}
}

// step ends a step that has read some bytes, and waits until the next may begin.
func (p *pacer) step(ctx context.Context, bytes uint64) error {
	work, busy := time.Since(p.began), p.node.busy(time.Now())
	for {
		limit, changed := p.bandwidth()
		if p.width = readsInFlight; busy || limit > 0 {
			p.width = 1
		}
		left := period(work, bytes, limit, busy) - time.Since(p.began)
		if left <= 0 || ctx.Err() != nil {
			p.began = time.Now()
			return ctx.Err()
		}
		select {
		case <-time.After(left):
		case <-changed:
		case <-ctx.Done():
		}
	}
}
