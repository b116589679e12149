package workload

import (
	"maps"
	"math/rand/v2"
	"slices"
)

// forkNumbers is the range of write numbers that one side of a fork leaves to the other: more than any run uses.
const forkNumbers = 1 << 32

// Fork splits a history in two, as a forced promotion does. The returned workload continues from everything recorded so
// far, including the writes in flight. w continues from the content that v has observed, as after [Workload.Continue].
// Both may then be used, each on its own copy, and no block of one is mistaken for a block of the other.
func (w *Workload) Fork(v *Verifier) *Workload {
	w.mu.Lock()
	apart := &Workload{
		cfg: w.cfg, unit: w.unit, blocks: w.blocks,
		random: rand.New(rand.NewPCG(w.random.Uint64(), 0)),
		clock:  w.clock, base: w.base, before: w.before, log: slices.Clone(w.log),
		safe: w.safe, written: w.written, bytes: w.bytes,
	}
	for _, busy := range w.busy {
		apart.busy = append(apart.busy, maps.Clone(busy))
	}
	w.mu.Unlock()
	w.Continue(v)
	w.mu.Lock()
	w.before += forkNumbers
	w.mu.Unlock()
	return apart
}
