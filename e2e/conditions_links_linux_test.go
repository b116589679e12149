//go:build long

package e2e_test

import (
	"testing"

	"tidemark/internal/status/condition"
)

// One of three links is cut, and all nodes go on.
func TestConditionOfABrokenLink(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	n := newPartition(t, 0)
	n.cluster.flushBlock(n.cluster.nodes...)
	o := observe(t, n.members[2].site)
	n.cut(n.members[0], n.members[1])
	o.expect(condition.LinkBroken, "link n1-n2")
	o.remedy(condition.LinkBroken, "link n1-n2", byHand("check the network", n.heal))
}
