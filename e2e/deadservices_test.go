package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
)

// Each service has its own process, and is the only one of its kind.
func TestStatusMissesEachService(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	i := install(t, "east")
	i.startAll()
	i.createImage("vms/a/disk", "1MiB")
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
		i.awaitNoAttention()
		i.parts[c.service].kill()
		i.awaitCritical(c.condition, c.subject)
		i.parts[c.service] = i.runUnit("tidemark-" + c.service + ".service")
		i.parts[c.service].awaitReady(t)
	}
	i.awaitNoAttention()
	i.parts["notifier"].pause()
	defer i.parts["notifier"].resume()
	i.awaitCritical(condition.MonitoringBlind, "notifier")
}
