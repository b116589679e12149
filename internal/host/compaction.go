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
	// compactionAge is how long after a copy had nothing to give back it is looked at again, at
	// first, and compactionAgeMax in the end.
	compactionAge    = time.Second
	compactionAgeMax = 8 * time.Second
	// compactionRest is how much longer than a step lasted the next one waits: the disk
	// belongs to the writers.
	compactionRest = 3
	// compactionRestMax bounds that: a step that seemed to last for hours was this process
	// standing still.
	compactionRestMax = time.Minute
	// holdAge is how long a follower that copies objects may ask for nothing before
	// compaction goes on without it.
	holdAge = 60 * time.Second
)

// Compactable is a [*store.Compactor], as far as [Compaction] needs it.
type Compactable interface {
	Compact(ctx context.Context) (more bool, err error)
	Idle() bool
	PinLayers() (release func())
}

// Compaction gives back the space that a copy needs no more, step by step, but not while a
// follower copies its layers: that would have to begin again.
type Compaction struct {
	copy  Compactable
	ready func() bool
	stir  *wait.Signal

	mu      sync.Mutex
	holds   map[uint64]time.Time // those in force, by name, and until when
	release func()               // of the copy's own hold, while there are any
}

// NewCompaction returns the compaction of a copy, which does nothing until it runs, and
// while the copy is not ready: not before it has replayed what it had applied.
func NewCompaction(c Compactable, ready func() bool) *Compaction {
	return &Compaction{copy: c, ready: ready, holds: map[uint64]time.Time{}}
}

// Run takes steps until ctx ends or one fails.
func (c *Compaction) Run(ctx context.Context) error {
	defer c.end(func(uint64, time.Time) bool { return true })
	for looks, idle := c.stir.Poller(), compactionAge; ctx.Err() == nil; {
		started := time.Now()
		c.end(func(_ uint64, until time.Time) bool { return started.After(until) })
		more, settled, err := c.step(ctx)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			return fmt.Errorf("compact: %w", err)
		case more:
			idle = compactionAge
			c.stir.Notify() // the copy amounts to less
			wait.Sleep(ctx, min(compactionRest*time.Since(started), compactionRestMax))
		default:
			looks.Next(ctx, idle, settled)
			idle = min(2*idle, compactionAgeMax)
		}
	}
	return nil
}

// step takes a step if the copy is ready.
func (c *Compaction) step(ctx context.Context) (more, settled bool, err error) {
	if !c.ready() {
		return false, false, nil
	}
	more, err = c.copy.Compact(ctx)
	return more, err == nil && !more && c.copy.Idle(), err
}

// Pin keeps layers from being merged, and names what keeps them so, until that is let go or
// nobody has renewed it for holdAge.
func (c *Compaction) Pin() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.holds) == 0 {
		c.release = c.copy.PinLayers()
	}
	c.stir.Notify() // the hold has to run out
	hold := rand.Uint64() | 1
	c.holds[hold] = time.Now().Add(holdAge)
	return hold
}

// Renew prolongs a hold. One that has ended cannot be: [fault.NotReady].
func (c *Compaction) Renew(hold uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, held := c.holds[hold]; !held {
		return fault.New(fault.NotReady, "the layers may have changed since the copying began; begin it again")
	}
	c.holds[hold] = time.Now().Add(holdAge)
	return nil
}

// LetGo ends a hold; one that has ended stays so.
func (c *Compaction) LetGo(hold uint64) {
	c.end(func(name uint64, _ time.Time) bool { return name == hold })
}

// end ends the holds that which selects.
func (c *Compaction) end(which func(name uint64, until time.Time) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.holds)
	maps.DeleteFunc(c.holds, which)
	if before > 0 && len(c.holds) == 0 {
		c.release()
	}
}
