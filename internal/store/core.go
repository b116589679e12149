package store

import (
	"fmt"
	"sync"
)

// Names in a replica's folder.
const (
	lockName     = "lock"
	metaName     = "meta.db"
	metaNewName  = "meta.db.new"
	layersFolder = "layers"
	layerSuffix  = ".img"
)

// core is what all parts of a replica share: its locks, whether it has failed, and whether it has
// something for the next checkpoint. The parts have no locks of their own for what an entry changes,
// because a message changes all of them in one step.
//
// Locks are taken in the order gate, compacting, checkpointing, applying, stripes of an image by
// number, chain, mu.
type core struct {
	// gate is held while messages are applied, and by [Store.PauseApply].
	gate sync.Mutex
	// compacting makes steps of compaction serial.
	compacting sync.Mutex
	// checkpointing makes checkpoints serial.
	checkpointing sync.Mutex

	// applying makes what changes the replica serial: between two holders of it the
	// replica is between two messages.
	applying sync.Mutex
	altered  bool // something other than objects differs from the metadata; guarded by applying

	// chain protects the layers below active ones: their tables, and what stands on what.
	// Only holders of applying change them.
	chain sync.RWMutex

	// mu protects what is read without applying. Only holders of applying or checkpointing change that.
	mu      sync.RWMutex
	failure error // why nothing can be applied or committed any more; guarded by mu
}

// usable returns why the replica cannot be changed, nil when it can.
func (c *core) usable() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.failure
}

// fail makes a failure final: files and memory may differ from now on, so only
// reopening and replaying helps. The first one stays.
func (c *core) fail(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure == nil {
		c.failure = fmt.Errorf("the replica has failed, reopen it: %w", err)
	}
	return err
}
