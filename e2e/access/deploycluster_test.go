//go:build medium || long

package access_test

import (
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/status/condition"
)

// TestDeployedNATSCluster runs every unit at three hosts, and loses the host that owns a directory.
func TestDeployedNATSCluster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	all := harness.InstallCluster(t, "east")
	all.StartNATS()
	c := &harness.Cluster{T: t}
	for _, i := range all {
		i.StartServices()
		c.Nodes = append(c.Nodes, i.Site)
	}
	all[0].CreateImage(harness.ClusterImage, "8MiB")
	c.KeepThrice(harness.ClusterDirectory)
	all[0].AwaitNoAttention()
	if status := all[0].Must("status", "--all"); !harness.Contains(status, "quorum") {
		t.Errorf("the durability is not quorum:\n%s", status)
	}
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	c.FlushBlock(owner)

	lost, others := all[slices.Index(c.Nodes, owner)], c.But(owner)
	lost.KillAll()
	if !c.Owner(harness.ClusterImage, others...).HasBlock(harness.ClusterImage) {
		t.Error("the flushed block is lost")
	}
	others[0].AwaitCritical(condition.ServerSilent, "nats "+lost.MonitorURL())
	lost.StartAll()
	others[0].AwaitNoAttention()

	lost.RestartNATS(false)
	others[0].AwaitCritical(condition.ServerNotSyncing, "nats "+lost.MonitorURL())
	c.FlushBlock(c.Nodes...)
}
