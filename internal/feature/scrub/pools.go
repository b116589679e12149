package scrub

import (
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// poolSettings is the fold of the pools' settings. The zero value is ready for use.
type poolSettings struct {
	scrubChanged wait.Signal

	mu     sync.Mutex
	byPool map[string]events.PoolConfigured
}

// evolve applies a fact of the stream POOLS.
func (p *poolSettings) evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.PoolConfigured:
		p.set(*f)
	case *events.PoolRemoved:
		p.set(events.PoolConfigured{Pool: f.Pool})
	case *events.StreamSnapshot: // it has the newest fact of each pool, but also earlier ones
		var restored poolSettings
		for _, fact := range events.Expand(0, f) {
			restored.evolve(fact)
		}
		for _, settings := range restored.byPool {
			p.set(settings)
		}
	}
}

func (p *poolSettings) set(f events.PoolConfigured) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.ScrubInterval() != p.byPool[f.Pool].ScrubInterval() {
		p.scrubChanged.Notify()
	}
	if p.byPool == nil {
		p.byPool = map[string]events.PoolConfigured{}
	}
	p.byPool[f.Pool] = f
}

// scrubInterval implements [Config.Interval] for the directories of a pool.
func (p *poolSettings) scrubInterval(pool string) (every time.Duration, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.byPool[pool].ScrubInterval(), p.scrubChanged.Watch()
}
