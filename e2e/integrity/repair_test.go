//go:build medium || long

package integrity_test

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// rotAt changes eight bytes of a block of ClusterImage in a node's file.
func rotAt(s *harness.Site, block int64) {
	s.OverwriteLayer(harness.ClusterDirectory, []byte("8 bytes!"), block*4096+100)
}

// awaitRepairEvent waits for the event of a repair from a source.
func awaitRepairEvent(s *harness.Site, source string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "a repair from "+source+" is an event", func() error {
		all := s.Lifecycle("blocks_repaired")
		return harness.Unless(slices.ContainsFunc(all, func(detail string) bool { return harness.Contains(detail, "repaired from "+source) }), "%q", all)
	})
}

// TestAlteredMasterServesTheRightBytes changes eight bytes in the file of each standby, in different blocks, and kills
// the owner. The site has keys.
func TestAlteredMasterServesTheRightBytes(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c, _ := harness.NewClusterWithSecret(t)
	for i, n := range c.Nodes {
		n.ListenAt(11 + i)
	}
	c.StartWithImage()
	first, want := c.Owner(harness.ClusterImage, c.Nodes...), harness.Incompressible(harness.RepairedBytes)
	first.Put(harness.ClusterImage, 0, want)
	for i, n := range c.But(first) {
		n.AwaitIntactLayer(want)
		harness.Await(t, harness.WaitTimeout, n.Node()+" will not replay the write", func() error {
			state, err := first.MirrorNow(harness.ClusterDirectory)
			for _, other := range state.Nodes {
				err = errors.Join(err, harness.Unless(!other.Position.Before(state.Position), "%+v", state))
			}
			return err
		})
		rotAt(n, int64(i))
	}
	first.Kill()
	second := c.Owner(harness.ClusterImage, c.But(first)...)
	third := slices.DeleteFunc(c.But(first), func(n *harness.Site) bool { return n == second })[0]
	harness.DemandReads(t, second.Dial(harness.ClusterImage), want)
	second.AwaitIntactLayer(want)
	harness.DemandReads(t, third.Dial(harness.ClusterImage), want)
	third.AwaitIntactLayer(want)

	awaitRepairEvent(second, "node "+third.Node())
	awaitRepairEvent(second, "node "+second.Node())
	for node, role := range map[*harness.Site]string{second: "master", third: "standby"} {
		_, metrics := harness.Get(t, "http://"+node.HTTP+"/metrics")
		if series := `tidemark_repaired_blocks_total{directory="` + harness.ClusterDirectory + `",pool="vms",role="` + role + `"} 1`; !harness.Contains(metrics, series) {
			t.Errorf("%s lacks %s", node.Node(), series)
		}
	}
	if status := second.Run("status", "--all"); !harness.Contains(status.Stdout, "REPAIRED BLOCKS") {
		t.Error(status)
	}
}

// guardedPair returns two sites with keys that mirror ClusterImage, and its content. An empty binary is the one under
// test.
func guardedPair(t *testing.T, eastBinary, westBinary string) (east, west *harness.Site, content []byte) {
	t.Helper()
	east, west = harness.NewSite(t, "east", "--auth"), harness.NewSite(t, "west", "--auth")
	east.Binary, west.Binary = eastBinary, westBinary
	for _, s := range []*harness.Site{east, west} {
		s.Creds = filepath.Join(s.Data(), "operator.nk")
		s.Start()
	}
	harness.Peers(t, "vms", east, west)
	east.CreateImage(harness.ClusterImage, "1MiB")
	west.Must("mirror", "add", harness.ClusterDirectory)
	harness.AwaitLevel(t, east, west, harness.ClusterDirectory)
	content = harness.Incompressible(harness.RepairedBytes)
	east.Put(harness.ClusterImage, 0, content)
	east.AwaitIntactLayer(content)
	west.AwaitIntactLayer(content)
	return east, west, content
}

// TestSitesRepairEachOther reads through a gateway, at sites with keys.
func TestSitesRepairEachOther(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, want := guardedPair(t, "", "")
	g := harness.StartGateway(t, []string{east.URL()}, "--creds", filepath.Join(east.Data(), "gateway.nk"))
	rotAt(east, 1)
	rotAt(west, 2)
	harness.DemandReads(t, g.Dial(harness.ClusterImage), want)
	harness.DemandReads(t, west.Dial(harness.ClusterImage), want)
	east.AwaitIntactLayer(want)
	west.AwaitIntactLayer(want)
	awaitRepairEvent(east, "site west")
	awaitRepairEvent(west, "site east")

	rotAt(east, 3)
	rotAt(west, 3)
	guest, block := g.Dial(harness.ClusterImage), make([]byte, 4096)
	if err := guest.ReadAt(t.Context(), block, 3*4096); !errors.Is(err, wire.EIO) {
		t.Fatalf("a block without a good copy: %v", err)
	}
	if status := east.Run("status", "--all"); !harness.Contains(status.Stdout, "cannot be read at 12288 (4KiB)") {
		t.Error(status)
	}
	copy(want[3*4096:], harness.TextBlock("overwritten"))
	if err := errors.Join(guest.ReadAt(t.Context(), block, 4*4096), guest.WriteAt(t.Context(), want[3*4096:][:4096], 3*4096, false)); err != nil {
		t.Fatalf("the same session afterwards: %v", err)
	}
	harness.DemandReads(t, guest, want)
	for _, s := range []*harness.Site{east, west} {
		harness.Await(t, harness.WaitTimeout, s.Name+" has no damage", func() error {
			status, err := harness.Try[struct{ Directories []api.BadBlocks }](s, "status")
			return harness.Unless(err == nil && len(status.Directories) == 1 && !status.Directories[0].NeedAttention(), "%+v, %v", status, err)
		})
	}
}

// TestRepairFromReleasedVersion takes blocks from a site of the previous release, as a replica and as a primary.
func TestRepairFromReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	east, _, want := guardedPair(t, "", old)
	_, west, _ := guardedPair(t, old, "")
	for _, s := range []*harness.Site{east, west} {
		rotAt(s, 1)
		harness.DemandReads(t, s.Dial(harness.ClusterImage), want)
		s.AwaitIntactLayer(want)
	}
}

// East's disk has lost a write together with its checksum. The sites have keys.
func TestDifferenceOfSitesStopsAMoveUntilItIsSettled(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const directory, block, named = harness.ClusterDirectory, 5, "differ in 1 block"
	east, west, want := guardedPair(t, "", "")
	east.Terminate()
	folders, _ := filepath.Glob(filepath.Join(east.Data(), "replicas", "*", "layers")) // the pattern is valid
	c := &harness.RotCopy{Site: east, Folder: folders[0]}
	for _, layer := range c.AwaitStored(block, blockOf(want, block)) {
		layer.SetData(block, harness.TextBlock("older"))
		setChecksum(layer, block, store.ChecksumOf(block, harness.TextBlock("older")))
	}
	east.Start()
	harness.AwaitLevel(t, east, west, directory)
	shows := func(s *harness.Site, differs bool) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, s.Name+" shows whether the copies differ", func() error {
			status := s.Run("status")
			return harness.Unless(status.Code == 0 && harness.Contains(status.Stdout, named) == differs, "%s", status)
		})
	}
	names := func(s *harness.Site, code int, words ...string) {
		t.Helper()
		if r := s.Run(words...); r.Code != code || !harness.Contains(r.Stdout+r.Stderr, named) {
			t.Fatal(r)
		}
	}

	names(east, 1, "scrub", directory, "--wait")
	shows(west, true)
	names(west, 1, "failover", directory)
	east.Must("mirror", "demote", directory)
	harness.Await(t, harness.WaitTimeout, "the demotion arrives", func() error {
		status := west.Run("mirror", "status", directory, "-o", "json")
		return harness.Unless(harness.Contains(status.Stdout, `"demoted": true`), "%s", status)
	})
	names(west, 1, "mirror", "promote", directory)
	east.Must("mirror", "promote", directory)
	east.Must("mirror", "demote", directory)
	names(west, 0, "failover", directory, "--force")
	shows(west, true)

	harness.AwaitLevel(t, west, east, directory)
	east.Must("scrub", directory, "--wait", "--trust", "west")
	harness.DemandReads(t, east.Dial(harness.ClusterImage), want)
	shows(west, false)
}
