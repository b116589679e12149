//go:build medium || long

package cluster_test

import (
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
	"tidemark/internal/proto/api"
)

// writeUntilTrimmed writes to ClusterImage until its journal has lost its beginning, so that only copies have the data.
func writeUntilTrimmed(owner *harness.Site) *harness.Load {
	owner.T.Helper()
	// That takes over 32 MiB, which small writes do not reach in time in a cluster on a busy machine.
	l := harness.NewLoadOf(owner.T, workload.Config{ImageBytes: 8 << 20, BlocksMax: 128, BlockBytes: workload.BlockSize}, harness.ClusterImage)
	w := l.Start(owner)
	harness.Await(owner.T, harness.WaitTimeout, "the journal is trimmed", func() error {
		status, err := harness.Try[struct{ Minimum harness.Position }](owner, "journal", "status", harness.ClusterDirectory)
		return harness.Unless(err == nil && status.Minimum.Entry > 0, "after %d writes: %+v, %v", w.Acked.Load(), status, err)
	})
	w.End()
	return l
}

// demandMasters checks how many masters a directory is to have.
func demandMasters(s *harness.Site, directory string, want int) {
	s.T.Helper()
	if got := harness.Query[api.Cluster](s, "cluster", "status", directory); got.Masters != want {
		s.T.Errorf("want %d masters: %+v", want, got)
	}
}

// TestAClusterIsSafeByDefault sets nothing, and kills the owner for good.
func TestAClusterIsSafeByDefault(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].Must("pool", "create", "vms")
	if r := c.Nodes[0].Run("image", "create", harness.ClusterImage, "--size", "8MiB"); r.Code != 0 || r.Stderr != "" {
		t.Fatal(r)
	}
	first := c.Owner(harness.ClusterImage, c.Nodes...)
	l := writeUntilTrimmed(first)
	c.AwaitSynced(harness.ClusterDirectory)
	first.Kill()
	second := c.Owner(harness.ClusterImage, c.But(first)...)
	l.DemandComplete(second)

	const late = "vms/late/disk"
	second.Must("image", "create", late, "--size", "1MiB")
	c.Owner(late, c.But(first)...).Put(late, 0, harness.TextBlock("with two nodes"))
	demandMasters(second, "vms/late", 3)
}

// TestSingleMastersAreNamed has a directory with one master, as in the pools of earlier releases.
func TestSingleMastersAreNamed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const remedy = "cluster set " + harness.ClusterDirectory + " --masters 3"
	type status struct {
		SingleMasters []string `json:"single_masters"`
	}
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	n := c.Nodes[0]
	n.EnsurePool("vms")
	for _, command := range [][]string{{"image", "create", harness.ClusterImage, "--size", "1MiB"}, {"status"}, {"cluster", "status", harness.ClusterDirectory}} {
		if r := n.Run(command...); r.Code != 0 || !harness.Contains(r.String(), "would not survive") || !harness.Contains(r.String(), remedy) {
			t.Error(r)
		}
	}
	if shown := n.Must("status", "--all"); !strings.HasSuffix(shown, "one master\n") {
		t.Errorf("the directory's row does not show it:\n%s", shown)
	}
	n.AwaitNoAttention()
	if got := harness.Query[status](n, "status").SingleMasters; !slices.Equal(got, []string{harness.ClusterDirectory}) {
		t.Errorf("status names %q", got)
	}
	c.KeepThrice(harness.ClusterDirectory)
	if shown := n.Must("status", "--all"); harness.Contains(shown, "survive") {
		t.Error(shown)
	}
}
