package store

import (
	"fmt"
	"sync"
	"sync/atomic"

	"tidemark/internal/base/wait"
)

// Names in a store's folder.
const (
	lockName       = "lock"
	metaName       = "meta.db"
	metaNewName    = "meta.db.new"
	layersFolder   = "layers"
	layerSuffix    = ".img"
	checksumSuffix = ".sum"
)

// access says whether a store may change its files.
type access bool

const (
	readWrite access = false
	readOnly  access = true
)

// core is the state that all parts of a store share: the locks, the failure, and the dirty flag for the next
// checkpoint. The parts have no locks of their own for state that entries change, because a message changes all of them
// in one step.
//
// The lock order is gate, compacting, checkpointing, applying, an image's stripes by number, chain, mu.
type core struct {
	// gate is held while messages are applied, and by [Store.PauseApply].
	gate sync.Mutex
	// compacting serialises steps of compaction.
	compacting sync.Mutex
	// checkpointing serialises checkpoints.
	checkpointing watchedMutex

	// applying serialises all changes to the store. While it is free, the store is between two messages.
	applying  sync.Mutex
	metaDirty bool // something other than objects differs from the metadata; guarded by applying

	// chain protects the closed layers: their tables and their parent links. Changing them also requires applying.
	chain sync.RWMutex

	// mu protects state that is read without applying. Changing it also requires applying or checkpointing.
	mu      sync.RWMutex
	failure error // why nothing can be applied or committed any more; guarded by mu

	recovering atomic.Bool // see [Store.Recovering]
}

// watchedMutex is a mutex whose holder can tell that another goroutine waits for it.
type watchedMutex struct {
	sync.Mutex
	waiters atomic.Int32
}

// Lock implements [sync.Locker].
func (m *watchedMutex) Lock() {
	m.waiters.Add(1)
	defer m.waiters.Add(-1)
	m.Mutex.Lock()
}

func (m *watchedMutex) wanted() bool { return m.waiters.Load() > 0 }

// usable returns an error if the store can no longer be changed.
func (c *core) usable() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.failure
}

// fail fails the store permanently and returns err. Files and memory may differ from now on, so it must be reopened and
// replayed. Only the first failure is recorded.
func (c *core) fail(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure == nil {
		c.failure = fmt.Errorf("the store has failed, reopen it: %w", err)
	}
	return err
}

var freed wait.Signal //nolint:gochecknoglobals // the heap is that of the process

// Freed returns a signal that is notified when a store of this process has closed a layer, whose table may be large.
func Freed() *wait.Signal { return &freed }
