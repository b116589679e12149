//go:build long

package e2e_test

import (
	"testing"

	"tidemark/internal/status/condition"
)

// The node has an NBD client, and no freezer.
func TestConditionOfAnUnfrozenSnapshot(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east", "--freezer", shortDir(t)+"/none")
	o := observe(t, s)
	s.createWritten("vms/a/disk")
	guest := s.dial("vms/a/disk")
	s.must("schedule", "create", "vms/a", "often", "--every", "5s", "--freeze")
	o.expect(condition.SnapshotUnfrozen, "vms/a")
	if listed := s.run("schedule", "list", "vms/a"); !contains(listed.String(), "start tidemark-freezer.socket") {
		t.Error(listed)
	}
	o.remedy(condition.SnapshotUnfrozen, "vms/a", looking("schedule list", "remove the cause", func() { hangUp(guest) }))
}
