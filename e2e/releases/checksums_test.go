//go:build medium || long

package releases_test

import (
	"bytes"
	"crypto/sha256"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// copyFiles returns a digest of each file of the node's copies, by path.
func copyFiles(s *harness.Site) map[string][sha256.Size]byte {
	s.T.Helper()
	root, all := os.DirFS(filepath.Join(s.Data(), "replicas")), map[string][sha256.Size]byte{}
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(root, path)
		all[path] = sha256.Sum256(content)
		return err
	})
	if err != nil {
		s.T.Fatal(err)
	}
	return all
}

// An early release would write data without their checksums, so it must leave alone a copy that was only opened here.
func TestReleasesRefuseCopiesWithChecksums(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/a"
		east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
		run := func(binary string) {
			for _, s := range []*harness.Site{east, west} {
				s.Binary = binary
				s.Start()
			}
		}
		run(old)
		harness.Peers(t, "vms", east, west)
		east.CreateImage(image, "1MiB")
		east.Put(image, 0, harness.Incompressible(64<<10))
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
		want := east.Digest(image)
		west.Terminate()
		east.Terminate()
		run(harness.Program)
		harness.AwaitLevel(t, east, west, dir)
		for _, s := range []*harness.Site{west, east} {
			s.Terminate()
			demandRefusal(t, old, image, s)
		}
		run(harness.Program)
		if east.Digest(image) != want {
			t.Error("the image has changed")
		}
		east.Put(image, 100, []byte("it goes on"))
		harness.AwaitLevel(t, east, west, dir)
		harness.SameContent(t, east, west, image)
		east.ScrubFinds(dir, 0)
		west.ScrubFinds(dir, 0)
	})
}

// demandRefusal runs a release at the nodes of a site that is stopped. It must not serve the image, nor change a file of
// its copies.
func demandRefusal(t *testing.T, old, image string, nodes ...*harness.Site) {
	t.Helper()
	before := map[*harness.Site]map[string][sha256.Size]byte{}
	for _, s := range nodes {
		before[s], s.Binary = copyFiles(s), old
		s.Launch()
	}
	for _, s := range nodes {
		s.AwaitReady(t)
		harness.Await(t, harness.WaitTimeout, "the release at "+s.Node()+" says why it does not open the directory", func() error {
			log, err := os.ReadFile(s.Log)
			return harness.Unless(harness.Contains(string(log), harness.RefusedFormat), "%s, %v", s.LastWords(), err)
		})
		harness.RefuseOpen(t, s, image)
	}
	for _, s := range nodes {
		s.Kill()
		after := copyFiles(s)
		maps.DeleteFunc(after, func(path string, _ [sha256.Size]byte) bool { return filepath.Base(path) == "damaged" }) // a replica's marker
		if diff := cmp.Diff(before[s], after); diff != "" {
			t.Errorf("the files of %s (-before +after):\n%s", s.Node(), diff)
		}
	}
}

// Standbys of 0.2.0 replace their copies only from an owner, and none can open the directory.
func TestReleaseRefusesAClusterWithChecksums(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.SecondRelease.Program(t)
	c, l := harness.ThreeMasters(t)
	harness.WriteSome(t, l, c.Owner(harness.ClusterImage, c.Nodes...))
	c.AwaitWhole(harness.ClusterDirectory)
	for _, node := range c.Nodes {
		node.Kill()
	}
	demandRefusal(t, old, harness.ClusterImage, c.Nodes...)
	for _, node := range c.Nodes {
		node.Binary = harness.Program
	}
	c.Start(c.Nodes...)
	c.AwaitWhole(harness.ClusterDirectory)
	l.DemandComplete(c.Owner(harness.ClusterImage, c.Nodes...))
	c.Nodes[0].ScrubFinds(harness.ClusterDirectory, 0)
}

// No journal and no scrub ever visits a conflict image, so it stays as the release has left it.
func TestConflictImageOfAReleaseStaysReadable(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/a"
		east, west := harness.MixedPair(t, old)
		east.CreateImage(image, "1MiB")
		east.Put(image, 0, harness.Incompressible(64<<10))
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
		west.Must("mirror", "promote", "--force", dir)
		west.Put(image, 100, []byte("refused"))
		want := west.Digest(image)
		west.MustUnused("mirror", "demote", dir)
		west.Must("mirror", "resync", "--keep-refused", dir)
		harness.AwaitLevel(t, east, west, dir)
		west.Terminate()
		west.Binary = harness.Program
		west.Start()
		harness.AwaitLevel(t, east, west, dir)
		images := harness.Query[[]api.Image](west, "image", "list", dir)
		if len(images) != 2 || west.Digest(images[1].Name) != want {
			t.Errorf("the refused writes are not among %+v", images)
		}
	})
}

// A standby of 0.2.0 replaces any copy that it cannot open. None of the checksums may outlast that.
func TestReleasedStandbyLeavesNoChecksums(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.SecondRelease.Program(t)
	c, l := harness.ThreeMasters(t)
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	node := c.But(owner)[0]
	restart := func(binary string) {
		harness.WriteSome(t, l, owner)
		c.AwaitWhole(harness.ClusterDirectory)
		node.Terminate()
		node.Binary = binary
		c.Start(node)
		harness.WriteSome(t, l, owner)
		c.AwaitWhole(harness.ClusterDirectory)
	}
	restart(old)
	owner.ScrubFinds(harness.ClusterDirectory, 0) // it passes over the older node
	l.DemandComplete(node)
	if files := slices.Collect(maps.Keys(copyFiles(node))); slices.ContainsFunc(files, func(f string) bool { return filepath.Ext(f) == ".sum" }) {
		t.Errorf("checksums are left among %v", files)
	}
	restart(harness.Program)
	owner.ScrubFinds(harness.ClusterDirectory, 0)
	l.DemandComplete(node)
}

// An early release would serve a bad block as good, so its first sync waits until the block is cured.
func TestBadBlockNeverGoesToARelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		east, west := harness.MixedPair(t, old)
		content := harness.Incompressible(64 << 10)
		east.CreateImage(image, "1MiB")
		east.Put(image, 0, content)
		east.Terminate()
		east.SpoilStored(content[8<<10 : 12<<10])
		east.Start()
		west.Must("mirror", "add", dir)
		harness.Await(t, harness.WaitTimeout, "the follower names the image and the cure", func() error {
			m, err := west.MirrorNow(dir)
			return harness.Unless(harness.Contains(m.Error, image) && harness.Contains(m.Error, "overwritten"), "%+v, %v", m, err)
		})
		harness.RefuseOpen(t, west, image)
		east.Put(image, 8<<10, bytes.Repeat([]byte{7}, 4<<10))
		harness.AwaitLevel(t, east, west, dir)
		harness.SameContent(t, east, west, image)
	})
}

// A release repairs a block. If it has no checksums, its bytes must match the checksum here.
func TestReleaseRepairsAndVerifiesItsPeer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachRelease(t, func(t *testing.T, old string) {
		current, older := harness.MixedPair(t, old)
		content := harness.Incompressible(128 << 10)
		for i, roles := range [][2]*harness.Site{{current, older}, {older, current}} {
			primary, replica := roles[0], roles[1]
			dir := "vms/" + primary.Name
			image, written := dir+"/disk", content[i*64<<10:][:64<<10]
			primary.CreateImage(image, "1MiB")
			primary.Put(image, 0, written)
			replica.Must("mirror", "add", dir)
			harness.AwaitLevel(t, primary, replica, dir)
			replica.Must("mirror", "verify", dir)
			current.ScrubFinds(dir, 0) // it proves what came from the release

			current.Terminate()
			current.SpoilStored(written[8<<10 : 12<<10])
			current.Start()
			harness.AwaitLevel(t, primary, replica, dir)
			current.ScrubFinds(dir, 1)
			harness.SameContent(t, primary, replica, image)
			replica.Must("mirror", "verify", dir)
		}
	})
}
