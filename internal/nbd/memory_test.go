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
