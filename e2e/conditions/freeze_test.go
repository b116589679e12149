//go:build long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// The node has an NBD client, and no freezer.
func TestConditionOfAnUnfrozenSnapshot(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east", "--freezer", harness.ShortDir(t)+"/none")
	o := observe(t, s)
	createWritten(s, "vms/a/disk")
	guest := s.Dial("vms/a/disk")
	s.Must("schedule", "create", "vms/a", "often", "--every", "5s", "--freeze")
	o.expect(condition.SnapshotUnfrozen, "vms/a")
	if listed := s.Run("schedule", "list", "vms/a"); !harness.Contains(listed.String(), "start tidemark-freezer.socket") {
		t.Error(listed)
	}
	o.remedy(condition.SnapshotUnfrozen, "vms/a", looking("schedule list", "remove the cause", func() { harness.HangUp(guest) }))
}
