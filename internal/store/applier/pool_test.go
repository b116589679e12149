package applier

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/harness/sitetest"
)

const poolBytes = 2 << 20

// sharingRigs returns running appliers that share a small pool.
func sharingRigs(t *testing.T, n int) (rigs []*rig, guard *memory.Guard) {
	site := sitetest.Start(t, "east")
	guard = memory.NewGuard(memory.Budget{Unapplied: poolBytes, Appends: 1, Readers: 1, Ceiling: 1 << 40})
	for i := range n {
		r := newRigWithin(t, site, fmt.Sprintf("JOURNAL_%d", i), guard)
		r.open(owner)
		rigs = append(rigs, r)
	}
	return rigs, guard
}

// A follower reserves a run message by message. Two that have each half a run must not wait for each other, and must not
// both go on either.
func TestRunsLargerThanThePoolTakeTurns(t *testing.T) {
	t.Parallel()
	rigs, guard := sharingRigs(t, 2)
	var runs [2][][]byte
	for i, r := range rigs {
		r.run()
		r.begin()
		r.level("applied", applied)
		runs[i] = r.parts(16, events.PayloadMax)
	}
	first, second, last := rigs[0], rigs[1], len(runs[0])-1
	for _, msg := range runs[0][:last] {
		first.put(msg)
	}
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if err := second.applier.Reserve(impatient, poolBytes); !errors.Is(err, context.Canceled) {
		t.Fatalf("a second overdraft: %v", err)
	}
	second.put(runs[1][0]) // the minimum share is always there
	first.put(runs[0][last])
	for _, msg := range runs[1][1:] {
		second.put(msg)
	}
	first.level("applied", applied)
	second.level("applied", applied)
	if !guard.Unapplied().Fits(poolBytes) {
		t.Error("the pool is not empty again")
	}
}

func TestAnApplierThatEndsLeavesThePool(t *testing.T) {
	t.Parallel()
	rigs, guard := sharingRigs(t, 1)
	stop := rigs[0].run()
	if err := rigs[0].applier.Reserve(rigs[0].ctx(), RunBytesMax); err != nil {
		t.Fatal(err)
	}
	if guard.Unapplied().Fits(poolBytes) {
		t.Error("a reservation does not count")
	}
	_ = stop()
	if !guard.Unapplied().Fits(poolBytes) {
		t.Error("the pool is not empty again")
	}
}
