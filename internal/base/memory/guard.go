package memory

import (
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

// How long a turn lasts at most. Each is far above the usual time of its work.
const (
	appendTimeout = 250 * time.Millisecond
	replayTimeout = 30 * time.Second
	objectTimeout = 5 * time.Second
	// overdraftTimeout begins again whenever the holder's bytes change.
	overdraftTimeout = 10 * time.Second
)

// Guard enforces the budgets that the parts of a process share. A nil Guard enforces none.
type Guard struct {
	budget    Budget
	unapplied Pool
	turns     [works]*Turns

	inUse   func() int
	collect func()

	collecting sync.Mutex
	// left is what remained in use after the last collection by MakeRoom, if that was too much. Otherwise it is zero.
	left int
}

// Work is a kind of work that takes turns.
type Work int

// The kinds of work.
const (
	Append Work = iota
	Replay
	SendObject
	works
)

// NewGuard returns a guard for a budget.
func NewGuard(b Budget) *Guard {
	return &Guard{
		budget: b, inUse: InUse, collect: debug.FreeOSMemory,
		unapplied: Pool{limit: int64(b.Unapplied), overdraft: NewTurns(1, overdraftTimeout)},
		turns: [works]*Turns{
			Append: NewTurns(b.Appends, appendTimeout), Replay: NewTurns(b.Readers, replayTimeout),
			SendObject: NewTurns(b.Objects, objectTimeout),
		},
	}
}

// Budget returns the sizes, which are all zero if there is no limit. See [Cap].
func (g *Guard) Budget() Budget {
	if g == nil {
		return Budget{}
	}
	return g.budget
}

// Turns returns the turns of a kind of work.
func (g *Guard) Turns(w Work) *Turns {
	if g == nil {
		return nil
	}
	return g.turns[w]
}

// Unapplied returns a directory's share of the pool of unapplied writes.
func (g *Guard) Unapplied() *Share {
	if g == nil {
		return nil
	}
	return &Share{pool: &g.unapplied}
}

// collectionsMax is how many collections it takes to free a block of JetStream: the first moves it to a [sync.Pool],
// which keeps it for one more.
const collectionsMax = 3

// MakeRoom collects garbage, and stops all other callers meanwhile, if n more bytes would exceed the ceiling. Go's soft
// limit does not suffice: the runtime lets the heap grow rather than spend most of its time on collections.
//
// If what is in use does not fit, the process goes on, and collects again only after it has grown by two blocks.
func (g *Guard) MakeRoom(n int) {
	if g == nil {
		return
	}
	g.collecting.Lock()
	defer g.collecting.Unlock()
	used := g.inUse()
	if used+n <= g.budget.Ceiling {
		g.left = 0
		return
	}
	if used+n <= g.left+2*blockBytes {
		return
	}
	for range collectionsMax {
		g.collect()
		if g.left = g.inUse(); g.left+n <= g.budget.Heap {
			g.left = 0
			return
		}
	}
}

// InUse returns the bytes that count towards Go's soft limit: all that the runtime has not returned to the system.
func InUse() int {
	samples := [...]metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples[:])
	return int(samples[0].Value.Uint64() - samples[1].Value.Uint64())
}
