package nbd

import (
	"testing"

	"tidemark/internal/base/memory"
)

func TestLimitsWithinABudget(t *testing.T) {
	defaults := Limits{}.withDefaults()
	for _, b := range []memory.Budget{{}, memory.BudgetOf(64 << 30)} {
		if got := defaults.within(b); got != defaults {
			t.Errorf("a heap of %d changes the limits to %+v", b.Heap, got)
		}
	}
	// The largest request would otherwise wait forever.
	if got := defaults.within(memory.Budget{Requests: 1 << 20}); got.BytesTotal != defaults.PayloadMax || got.PayloadMax != defaults.PayloadMax {
		t.Errorf("a budget below the largest request gives %+v", got)
	}
}

// A disk has several connections. While its directory is stuck, they must leave room for the requests of other disks.
func TestAStuckDiskLeavesRoomWithinABudget(t *testing.T) {
	const connections = 4
	for _, limit := range []int{memory.GatewayMin, memory.ServeMin, 1 << 30} {
		l := Limits{}.withDefaults().within(memory.BudgetOf(memory.HeapWithin(limit)))
		if held := connections * l.BytesPerConn; held > l.BytesTotal/2 {
			t.Errorf("in %d MiB a disk may hold %d of %d bytes", limit>>20, held, l.BytesTotal)
		}
	}
}
