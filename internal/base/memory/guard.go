package memory

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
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
	appends   *Turns
	turns     [works]*Turns

	inUse   func() int
	collect func()

	gate chan struct{} // a lock that serves in order of arrival; it guards excess
	// excess is by how much the heap may exceed its budget, because waiting has not freed that much.
	excess int
}

// Work is a kind of work that takes turns.
type Work int

// The kinds of work.
const (
	Replay Work = iota
	SendObject
	works
)

// NewGuard returns a guard for a budget.
func NewGuard(b Budget) *Guard {
	return &Guard{
		budget:    b,
		inUse:     InUse,
		collect:   debug.FreeOSMemory,
		gate:      make(chan struct{}, 1),
		unapplied: Pool{limit: int64(b.Unapplied), overdraft: NewTurns(1, overdraftTimeout)},
		appends:   NewTurns(b.Appends, appendTimeout),
		turns:     [works]*Turns{Replay: NewTurns(b.Readers, replayTimeout), SendObject: NewTurns(b.Objects, objectTimeout)},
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

// JetStream keeps a block for 10 s after the last write to it, unless the block filled up before anything read it. No
// option changes that, so a process that has no room can only stop appending until the blocks expire.
const (
	expiryTimeout = 12 * time.Second
	roomInterval  = 500 * time.Millisecond
)

// MakeRoom waits until the process can allocate n more bytes without exceeding the ceiling of its memory budget. If the
// bytes do not fit at once, MakeRoom collects garbage until there is room for them and for one of JetStream's storage
// blocks. All other callers wait meanwhile. Go's soft limit alone does not suffice: the runtime lets the heap grow
// rather than spend most of its time on collections, and it cannot stop the work that keeps memory in use.
//
// Memory that is still in use after expiryTimeout will not be freed by waiting. MakeRoom then returns anyway, and
// tolerates that much use in later calls.
func (g *Guard) MakeRoom(n int) {
	if g == nil {
		return
	}
	g.gate <- struct{}{}
	defer func() { <-g.gate }()
	g.makeRoom(n)
}

// makeRoom waits until the process can allocate n more bytes without exceeding the ceiling of its memory budget, and
// collects garbage meanwhile. It gives up after expiryTimeout, by which time JetStream has dropped its cached storage
// blocks. It then raises the ceiling by g.excess, so that later callers do not wait in vain too. The excess is
// withdrawn once the memory in use is back within Go's soft limit. The caller holds the lock g.gate.
func (g *Guard) makeRoom(n int) {
	switch needed := g.inUse() + n; {
	case needed <= g.budget.Heap:
		g.excess = 0
		return
	case needed <= g.budget.Ceiling+g.excess:
		return
	}

	for began := time.Now(); ; time.Sleep(roomInterval) {
		for range 2 { // a sync.Pool keeps its content for one collection
			g.collect()
			if g.inUse()+n+blockBytes <= g.budget.Ceiling+g.excess {
				return
			}
		}
		if time.Since(began) >= expiryTimeout {
			g.excess = max(g.inUse()+n+2*blockBytes-g.budget.Ceiling, 0)
			return
		}
	}
}

// AwaitAppend waits until the memory budget allows an append to a journal. An append can make the NATS server in this
// process load a whole storage block. So AwaitAppend waits for free memory, and then for a turn, one of the few places
// for concurrent appends. The caller must end the turn after the append. Without a memory limit (g is nil), the turn is
// nil.
func (g *Guard) AwaitAppend(ctx context.Context) (*Turn, error) {
	if g == nil {
		return nil, nil
	}
	// The wait for memory, under the lock g.gate, comes before the turn. A turn expires after a timeout. So in the other
	// order, the turns would expire during that wait, and all waiting callers would then append at once.
	select {
	case g.gate <- struct{}{}:
		defer func() { <-g.gate }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	g.makeRoom(0)
	return g.appends.Take(ctx)
}

// InUse returns the bytes that count towards Go's soft limit: all that the runtime has not returned to the system.
func InUse() int {
	samples := [...]metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples[:])
	return int(samples[0].Value.Uint64() - samples[1].Value.Uint64())
}
