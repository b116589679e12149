//go:build medium || long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/status/condition"
)

// Each service has its own process, and is the only one of its kind.
func TestStatusMissesEachService(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	i := harness.Install(t, "east")
	i.StartAll()
	i.CreateImage("vms/a/disk", "1MiB")
	for _, c := range []struct {
		service   string
		condition condition.Name
		subject   string
	}{
		{"notifier", condition.MonitoringBlind, "notifier"},
		{"policy", condition.MonitoringBlind, "policy"},
		{"journal", condition.NodeSilent, "east-1"},
		{"replayer", condition.NodeSilent, "east-1"},
	} {
		i.AwaitNoAttention()
		i.Parts[c.service].Kill()
		i.AwaitCritical(c.condition, c.subject)
		i.Parts[c.service] = i.RunUnit("tidemark-" + c.service + ".service")
		i.Parts[c.service].AwaitReady(t)
	}
	i.AwaitNoAttention()
	i.Parts["notifier"].Pause()
	defer i.Parts["notifier"].Resume()
	i.AwaitCritical(condition.MonitoringBlind, "notifier")
}
