//go:build long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// One of three links is cut, and all nodes go on.
func TestConditionOfABrokenLink(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	n := harness.NewPartition(t, 0)
	n.Cluster.FlushBlock(n.Cluster.Nodes...)
	o := observe(t, n.Members[2].Site)
	n.Cut(n.Members[0], n.Members[1])
	o.expect(condition.LinkBroken, "link n1-n2")
	o.remedy(condition.LinkBroken, "link n1-n2", byHand("check the network", n.Heal))
}
