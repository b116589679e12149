package e2e_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/workload"
	"tidemark/internal/proto/api"
)

// writeUntilTrimmed writes to clusterImage until its journal has lost its beginning, so that only copies have the data.
func writeUntilTrimmed(owner *site) *load {
	owner.t.Helper()
	// That takes over 32 MiB, which small writes do not reach in time in a cluster on a busy machine.
	l := newLoadOf(owner.t, workload.Config{ImageBytes: 8 << 20, BlocksMax: 128, BlockBytes: workload.BlockSize}, clusterImage)
	w := l.start(owner)
	await(owner.t, waitTimeout, "the journal is trimmed", func() error {
		status, err := try[struct{ Minimum position }](owner, "journal", "status", clusterDirectory)
		return unless(err == nil && status.Minimum.Entry > 0, "after %d writes: %+v, %v", w.acked.Load(), status, err)
	})
	w.end()
	return l
}

// demandMasters checks how many masters a directory is to have.
func (s *site) demandMasters(directory string, want int) {
	s.t.Helper()
	if got := query[api.Cluster](s, "cluster", "status", directory); got.Masters != want {
		s.t.Errorf("want %d masters: %+v", want, got)
	}
}

// TestAClusterIsSafeByDefault sets nothing, and kills the owner for good.
func TestAClusterIsSafeByDefault(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].must("pool", "create", "vms")
	if r := c.nodes[0].run("image", "create", clusterImage, "--size", "8MiB"); r.code != 0 || r.stderr != "" {
		t.Fatal(r)
	}
	first := c.owner(clusterImage, c.nodes...)
	l := writeUntilTrimmed(first)
	c.awaitSynced(clusterDirectory)
	first.kill()
	second := c.owner(clusterImage, c.but(first)...)
	l.demandComplete(second)

	const late = "vms/late/disk"
	second.must("image", "create", late, "--size", "1MiB")
	c.owner(late, c.but(first)...).put(late, 0, textBlock("with two nodes"))
	second.demandMasters("vms/late", 3)
}

// TestSingleMastersAreNamed has a directory with one master, as in the pools of earlier releases.
func TestSingleMastersAreNamed(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	const remedy = "cluster set " + clusterDirectory + " --masters 3"
	type status struct {
		SingleMasters []string `json:"single_masters"`
	}
	c := newCluster(t, "east")
	c.start(c.nodes...)
	n := c.nodes[0]
	n.ensurePool("vms")
	for _, command := range [][]string{{"image", "create", clusterImage, "--size", "1MiB"}, {"status"}, {"cluster", "status", clusterDirectory}} {
		if r := n.run(command...); r.code != 0 || !contains(r.String(), "would not survive") || !contains(r.String(), remedy) {
			t.Error(r)
		}
	}
	if shown := n.must("status", "--all"); !strings.HasSuffix(shown, "one master\n") {
		t.Errorf("the directory's row does not show it:\n%s", shown)
	}
	n.awaitNoAttention()
	if got := query[status](n, "status").SingleMasters; !slices.Equal(got, []string{clusterDirectory}) {
		t.Errorf("status names %q", got)
	}
	c.keepThrice(clusterDirectory)
	if shown := n.must("status", "--all"); contains(shown, "survive") {
		t.Error(shown)
	}
}

// TestClonesAndReplicasGetTheDefault follows a single node from a cluster, and clones the replica there.
func TestClonesAndReplicasGetTheDefault(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, c := startSite(t, "east"), newCluster(t, "west")
	c.start(c.nodes...)
	west := c.nodes[0]
	east.createImage(clusterImage, "8MiB")
	east.must("history", "set", clusterDirectory, "--keep", "1h")
	west.must("pool", "create", "vms")
	peers(t, "vms", east, west)
	west.must("mirror", "add", clusterDirectory)
	west.demandMasters(clusterDirectory, 3)
	east.put(clusterImage, 0, textBlock("mirrored"))
	c.awaitSynced(clusterDirectory)
	east.must("mirror", "demote", clusterDirectory)
	west.promote(clusterDirectory)
	west.must("mark", clusterDirectory, "promoted")

	const clone = "vms/copy"
	west.must("clone", clusterDirectory, "--at", "promoted", clone)
	owner := c.owner(clone+"/disk", c.nodes...)
	owner.put(clone+"/disk", 4096, textBlock("cloned"))
	c.awaitSynced(clone)
	c.awaitSynced(clusterDirectory)
	owner.kill()
	c.owner(clone+"/disk", c.but(owner)...).demandHolds(clone+"/disk", "mirrored", "cloned")
	c.owner(clusterImage, c.but(owner)...).demandHolds(clusterImage, "mirrored")
}

// TestReleasedNodesKeepADefault lets the only upgraded node apply a default, and then kills that node.
func TestReleasedNodesKeepADefault(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	upgraded, released := c.nodes[0], c.nodes[1:]
	for _, node := range released {
		node.binary = secondRelease.program(t)
	}
	c.start(c.nodes...)
	upgraded.must("pool", "create", "vms")
	if r := upgraded.run("pool", "set", "vms", "--masters", "3", "--scrub-every", "7d"); r.code != 0 || !contains(r.stderr, "node n2 runs a version") {
		t.Fatal(r)
	}
	var d api.Directory
	for i := 0; d.Cluster == nil; i++ { // any node may answer, and a released one gives no default
		if i == 50 {
			t.Fatal("no directory gets the default")
		}
		d = query[api.Directory](upgraded, "dir", "create", fmt.Sprint("vms/d", i))
	}
	image := d.Name + "/disk"
	upgraded.must("image", "create", image, "--size", "1MiB")
	c.owner(image, c.nodes...).put(image, 0, textBlock("mixed"))
	c.awaitSynced(d.Name)
	upgraded.kill()
	c.owner(image, released...).demandHolds(image, "mixed")
	released[0].demandMasters(d.Name, 3)
	released[0].must("pool", "create", "more")
	c.start(upgraded)
	c.awaitSynced(d.Name)
}
