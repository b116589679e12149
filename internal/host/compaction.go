package host

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	// compactionDelayMin and compactionDelayMax bound the backoff between checks while there is nothing to reclaim.
	compactionDelayMin = time.Second
	compactionDelayMax = 8 * time.Second
	// compactionPauseFactor is the ratio of the pause after a step to the step's duration. Writers have priority on the
	// disk.
	compactionPauseFactor = 3
	// compactionPauseMax bounds that pause. A step that seems to take hours means that the process was suspended.
	compactionPauseMax = time.Minute
	// pinTimeout is how long a follower that copies objects may send no request before compaction resumes.
	pinTimeout = 60 * time.Second
)

// Compactable is the part of [*store.Compactor] that [Compaction] needs.
type Compactable interface {
	Compact(ctx context.Context) (more bool, err error)
	Idle() bool
	PinLayers() (release func())
}

// Compaction reclaims a copy's unused space, step by step. It merges no layers while a follower copies them, because
// the follower would have to start over.
type Compaction struct {
	copy   Compactable
	ready  func() bool
	wakeup *wait.Signal

	mu      sync.Mutex
	pins    map[uint64]time.Time // the expiry of each active pin, by id
	release func()               // unpins the store's layers; valid while there are pins
}

// NewCompaction returns the compaction of a copy. It takes steps only while ready reports true, which must not be
// before the copy has replayed all that it had applied.
func NewCompaction(c Compactable, ready func() bool) *Compaction {
	return &Compaction{copy: c, ready: ready, pins: map[uint64]time.Time{}}
}

// Run reclaims the copy's unused space in steps, until ctx ends or a step fails. It pauses after each step, so that
// writers have priority on the disk. It also releases the expired pins, with which followers prevent merges while they
// copy layers.
func (c *Compaction) Run(ctx context.Context) error {
	defer c.releasePins(func(uint64, time.Time) bool { return true })
	idle := wait.Backoff{First: compactionDelayMin, Max: compactionDelayMax}
	for poller := c.wakeup.Poller(); ctx.Err() == nil; {
		started := time.Now()
		c.releasePins(func(_ uint64, until time.Time) bool { return started.After(until) })
		more, settled, err := c.step(ctx)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			return fmt.Errorf("compact: %w", err)
		case more:
			idle.Reset()
			c.wakeup.Notify() // the copy's size has changed
			wait.Sleep(ctx, min(compactionPauseFactor*time.Since(started), compactionPauseMax))
		default:
			// If the copy is settled, this also waits for a wake-up, because only a change can bring new work.
			poller.Next(ctx, idle.Next(), settled)
		}
	}
	return nil
}

// step does one step of compaction, unless the copy is not ready for that. more is true if work is left. settled is
// true if there will be no further work until the copy changes.
func (c *Compaction) step(ctx context.Context) (more, settled bool, err error) {
	if !c.ready() {
		return false, false, nil
	}
	more, err = c.copy.Compact(ctx)
	settled = err == nil && !more && c.copy.Idle()
	return more, settled, err
}

// Pin prevents layers from being merged and returns the pin's id. The pin lasts until it is released, or is not renewed
// for pinTimeout.
func (c *Compaction) Pin() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pins) == 0 {
		c.release = c.copy.PinLayers()
	}
	c.wakeup.Notify()        // Run must wake up to expire the pin
	pin := rand.Uint64() | 1 // never zero
	c.pins[pin] = time.Now().Add(pinTimeout)
	return pin
}

// Renew extends a pin. It returns [fault.NotReady] if the pin has ended.
func (c *Compaction) Renew(pin uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, active := c.pins[pin]; !active {
		return fault.New(fault.NotReady, "the layers may have changed since the copying began; begin it again")
	}
	c.pins[pin] = time.Now().Add(pinTimeout)
	return nil
}

// Unpin releases a pin. It is idempotent.
func (c *Compaction) Unpin(pin uint64) {
	c.releasePins(func(id uint64, _ time.Time) bool { return id == pin })
}

// releasePins releases each pin (a follower's request that no layers be merged) for which the given function returns
// true. When the last pin is released, the store may merge layers again.
func (c *Compaction) releasePins(which func(id uint64, until time.Time) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.pins)
	maps.DeleteFunc(c.pins, which)
	if before > 0 && len(c.pins) == 0 {
		c.release()
	}
}
