package e2e_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
)

// repairedBytes is how much of clusterImage the tests of repairs write.
const repairedBytes = 64 << 10

// firstLayer returns the file of a directory's first image at a node.
func (s *site) firstLayer(dir string) string {
	return filepath.Join(s.data(), "replicas", s.idOf(dir), "layers", "1.img")
}

// overwriteLayer changes the file of a directory's first image, as a faulty disk may.
func (s *site) overwriteLayer(dir string, data []byte, offset int64) {
	s.t.Helper()
	file, err := os.OpenFile(s.firstLayer(dir), os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteAt(data, offset)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// rot changes eight bytes of a block of clusterImage in a node's file.
func (s *site) rot(block int64) {
	s.overwriteLayer(clusterDirectory, []byte("8 bytes!"), block*4096+100)
}

// awaitIntactLayer waits until a node's file of clusterImage begins with want.
func (s *site) awaitIntactLayer(want []byte) {
	s.t.Helper()
	file := s.firstLayer(clusterDirectory)
	await(s.t, waitTimeout, "the file at "+s.node()+" is intact", func() error {
		got, err := os.ReadFile(file)
		return errors.Join(err, unless(bytes.HasPrefix(got, want), "it differs"))
	})
}

// demandReads checks the beginning of an image, and hangs up.
func demandReads(t *testing.T, conn *nbdclient.Conn, want []byte) {
	t.Helper()
	defer hangUp(conn)
	got := make([]byte, len(want))
	if err := conn.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the image does not have what was written: %v", err)
	}
}

// awaitRepairEvent waits for the event of a repair from a source.
func (s *site) awaitRepairEvent(source string) {
	s.t.Helper()
	await(s.t, waitTimeout, "a repair from "+source+" is an event", func() error {
		all := s.lifecycle("blocks_repaired")
		return unless(slices.ContainsFunc(all, func(detail string) bool { return contains(detail, "repaired from "+source) }), "%q", all)
	})
}

// TestAlteredMasterServesTheRightBytes changes eight bytes in the file of each standby, in different blocks, and kills
// the owner. The site has keys.
func TestAlteredMasterServesTheRightBytes(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	c, _ := newClusterWithSecret(t)
	for i, n := range c.nodes {
		n.listenAt(11 + i)
	}
	c.startWithImage()
	first, want := c.owner(clusterImage, c.nodes...), incompressible(repairedBytes)
	first.put(clusterImage, 0, want)
	for i, n := range c.but(first) {
		n.awaitIntactLayer(want)
		await(t, waitTimeout, n.node()+" will not replay the write", func() error {
			state, err := first.mirrorNow(clusterDirectory)
			for _, other := range state.Nodes {
				err = errors.Join(err, unless(!other.Position.before(state.Position), "%+v", state))
			}
			return err
		})
		n.rot(int64(i))
	}
	first.kill()
	second := c.owner(clusterImage, c.but(first)...)
	third := slices.DeleteFunc(c.but(first), func(n *site) bool { return n == second })[0]
	demandReads(t, second.dial(clusterImage), want)
	second.awaitIntactLayer(want)
	demandReads(t, third.dial(clusterImage), want)
	third.awaitIntactLayer(want)

	second.awaitRepairEvent("node " + third.node())
	second.awaitRepairEvent("node " + second.node())
	for node, role := range map[*site]string{second: "master", third: "standby"} {
		_, metrics := get(t, "http://"+node.http+"/metrics")
		if series := `tidemark_repaired_blocks_total{directory="` + clusterDirectory + `",pool="vms",role="` + role + `"} 1`; !contains(metrics, series) {
			t.Errorf("%s lacks %s", node.node(), series)
		}
	}
	if status := second.run("status", "--all"); !contains(status.stdout, "REPAIRED BLOCKS") {
		t.Error(status)
	}
}

// guardedPair returns two sites with keys that mirror clusterImage, and its content. An empty binary is the one under
// test.
func guardedPair(t *testing.T, eastBinary, westBinary string) (east, west *site, content []byte) {
	t.Helper()
	east, west = newSite(t, "east", "--auth"), newSite(t, "west", "--auth")
	east.binary, west.binary = eastBinary, westBinary
	for _, s := range []*site{east, west} {
		s.creds = filepath.Join(s.data(), "operator.nk")
		s.start()
	}
	peers(t, "vms", east, west)
	east.createImage(clusterImage, "1MiB")
	west.must("mirror", "add", clusterDirectory)
	awaitLevel(t, east, west, clusterDirectory)
	content = incompressible(repairedBytes)
	east.put(clusterImage, 0, content)
	east.awaitIntactLayer(content)
	west.awaitIntactLayer(content)
	return east, west, content
}

// TestSitesRepairEachOther reads through a gateway, at sites with keys.
func TestSitesRepairEachOther(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west, want := guardedPair(t, "", "")
	g := startGateway(t, []string{east.url()}, "--creds", filepath.Join(east.data(), "gateway.nk"))
	east.rot(1)
	west.rot(2)
	demandReads(t, g.dial(clusterImage), want)
	demandReads(t, west.dial(clusterImage), want)
	east.awaitIntactLayer(want)
	west.awaitIntactLayer(want)
	east.awaitRepairEvent("site west")
	west.awaitRepairEvent("site east")

	east.rot(3)
	west.rot(3)
	guest, block := g.dial(clusterImage), make([]byte, 4096)
	if err := guest.ReadAt(t.Context(), block, 3*4096); !errors.Is(err, wire.EIO) {
		t.Fatalf("a block without a good copy: %v", err)
	}
	if status := east.run("status", "--all"); !contains(status.stdout, "cannot be read at 12288 (4KiB)") {
		t.Error(status)
	}
	copy(want[3*4096:], textBlock("overwritten"))
	if err := errors.Join(guest.ReadAt(t.Context(), block, 4*4096), guest.WriteAt(t.Context(), want[3*4096:][:4096], 3*4096, false)); err != nil {
		t.Fatalf("the same session afterwards: %v", err)
	}
	demandReads(t, guest, want)
	for _, s := range []*site{east, west} {
		await(t, waitTimeout, s.name+" has no damage", func() error {
			status, err := try[struct{ Directories []api.BadBlocks }](s, "status")
			return unless(err == nil && len(status.Directories) == 1 && !status.Directories[0].NeedAttention(), "%+v, %v", status, err)
		})
	}
}

// TestRepairFromReleasedVersion takes blocks from a site that has no checksums, as a replica and as a primary.
func TestRepairFromReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	old := secondRelease.program(t)
	east, _, want := guardedPair(t, "", old)
	_, west, _ := guardedPair(t, old, "")
	for _, s := range []*site{east, west} {
		s.rot(1)
		demandReads(t, s.dial(clusterImage), want)
		s.awaitIntactLayer(want)
	}
}
