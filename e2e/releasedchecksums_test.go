package e2e_test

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

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// refusedFormat is what a release says of a copy with checksums.
const refusedFormat = "has version 4"

// copyFiles returns a digest of each file of the node's copies, by path.
func (s *site) copyFiles() map[string][sha256.Size]byte {
	s.t.Helper()
	root, all := os.DirFS(filepath.Join(s.data(), "replicas")), map[string][sha256.Size]byte{}
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(root, path)
		all[path] = sha256.Sum256(content)
		return err
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return all
}

// spoilStored changes a byte of the block that holds content, in the layer files of an idle node.
func (s *site) spoilStored(content []byte) {
	s.t.Helper()
	layers, _ := filepath.Glob(filepath.Join(s.data(), "replicas", "*", "layers", "*.img")) // the pattern is valid
	for _, file := range layers {
		data, err := os.ReadFile(file)
		if at := bytes.Index(data, content); err == nil && at >= 0 {
			data[at] ^= 1
			if err := os.WriteFile(file, data, 0o600); err != nil {
				s.t.Fatal(err)
			}
			return
		}
	}
	s.t.Fatalf("none of %v has the content", layers)
}

// scrubFinds scrubs a directory, and demands that it repairs so many blocks and leaves no damage.
func (s *site) scrubFinds(dir string, repaired uint64) {
	s.t.Helper()
	got := query[struct {
		Repaired uint64 `json:"repaired_blocks"`
		Damaged  uint64 `json:"damaged_blocks"`
	}](s, "scrub", dir, "--wait")
	if got.Repaired != repaired || got.Damaged != 0 {
		s.t.Errorf("the scrub at %s: %+v, want %d repaired", s.node(), got, repaired)
	}
}

// mixedPair starts two peers, of which the second runs a release.
func mixedPair(t *testing.T, old string) (current, older *site) {
	t.Helper()
	current, older = startSite(t, "east"), newSite(t, "west")
	older.binary = old
	older.start()
	peers(t, "vms", current, older)
	return current, older
}

// An early release would write data without their checksums, so it must leave alone a copy that was only opened here.
func TestReleasesRefuseCopiesWithChecksums(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/a"
		east, west := newSite(t, "east"), newSite(t, "west")
		run := func(binary string) {
			for _, s := range []*site{east, west} {
				s.binary = binary
				s.start()
			}
		}
		run(old)
		peers(t, "vms", east, west)
		east.createImage(image, "1MiB")
		east.put(image, 0, incompressible(64<<10))
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
		want := east.digest(image)
		west.terminate()
		east.terminate()
		run(tidemark)
		awaitLevel(t, east, west, dir)
		for _, s := range []*site{west, east} {
			s.terminate()
			demandRefusal(t, old, image, s)
		}
		run(tidemark)
		if east.digest(image) != want {
			t.Error("the image has changed")
		}
		east.put(image, 100, []byte("it goes on"))
		awaitLevel(t, east, west, dir)
		sameContent(t, east, west, image)
		east.scrubFinds(dir, 0)
		west.scrubFinds(dir, 0)
	})
}

// demandRefusal runs a release at the nodes of a site that is stopped. It must not serve the image, nor change a file of
// its copies.
func demandRefusal(t *testing.T, old, image string, nodes ...*site) {
	t.Helper()
	before := map[*site]map[string][sha256.Size]byte{}
	for _, s := range nodes {
		before[s], s.binary = s.copyFiles(), old
		s.launch()
	}
	for _, s := range nodes {
		s.awaitReady(t)
		await(t, waitTimeout, "the release at "+s.node()+" says why it does not open the directory", func() error {
			log, err := os.ReadFile(s.log)
			return unless(contains(string(log), refusedFormat), "%s, %v", s.lastWords(), err)
		})
		refuseOpen(t, s, image)
	}
	for _, s := range nodes {
		s.kill()
		after := s.copyFiles()
		maps.DeleteFunc(after, func(path string, _ [sha256.Size]byte) bool { return filepath.Base(path) == "damaged" }) // a replica's marker
		if diff := cmp.Diff(before[s], after); diff != "" {
			t.Errorf("the files of %s (-before +after):\n%s", s.node(), diff)
		}
	}
}

// Standbys of 0.2.0 replace their copies only from an owner, and none can open the directory.
func TestReleaseRefusesAClusterWithChecksums(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	old := secondRelease.program(t)
	c, l := threeMasters(t)
	writeSome(t, l, c.owner(clusterImage, c.nodes...))
	c.awaitWhole(clusterDirectory)
	for _, node := range c.nodes {
		node.kill()
	}
	demandRefusal(t, old, clusterImage, c.nodes...)
	for _, node := range c.nodes {
		node.binary = tidemark
	}
	c.start(c.nodes...)
	c.awaitWhole(clusterDirectory)
	l.demandComplete(c.owner(clusterImage, c.nodes...))
	c.nodes[0].scrubFinds(clusterDirectory, 0)
}

// No journal and no scrub ever visits a conflict image, so it stays as the release has left it.
func TestConflictImageOfAReleaseStaysReadable(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/a"
		east, west := mixedPair(t, old)
		east.createImage(image, "1MiB")
		east.put(image, 0, incompressible(64<<10))
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
		west.must("mirror", "promote", "--force", dir)
		west.put(image, 100, []byte("refused"))
		want := west.digest(image)
		west.mustUnused("mirror", "demote", dir)
		west.must("mirror", "resync", "--keep-refused", dir)
		awaitLevel(t, east, west, dir)
		west.terminate()
		west.binary = tidemark
		west.start()
		awaitLevel(t, east, west, dir)
		images := query[[]api.Image](west, "image", "list", dir)
		if len(images) != 2 || west.digest(images[1].Name) != want {
			t.Errorf("the refused writes are not among %+v", images)
		}
	})
}

// A standby of 0.2.0 replaces any copy that it cannot open. None of the checksums may outlast that.
func TestReleasedStandbyLeavesNoChecksums(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	old := secondRelease.program(t)
	c, l := threeMasters(t)
	owner := c.owner(clusterImage, c.nodes...)
	node := c.but(owner)[0]
	restart := func(binary string) {
		writeSome(t, l, owner)
		c.awaitWhole(clusterDirectory)
		node.terminate()
		node.binary = binary
		c.start(node)
		writeSome(t, l, owner)
		c.awaitWhole(clusterDirectory)
	}
	restart(old)
	owner.scrubFinds(clusterDirectory, 0) // it passes over the older node
	l.demandComplete(node)
	if files := slices.Collect(maps.Keys(node.copyFiles())); slices.ContainsFunc(files, func(f string) bool { return filepath.Ext(f) == ".sum" }) {
		t.Errorf("checksums are left among %v", files)
	}
	restart(tidemark)
	owner.scrubFinds(clusterDirectory, 0)
	l.demandComplete(node)
}

// An early release would serve a bad block as good, so its first sync waits until the block is cured.
func TestBadBlockNeverGoesToARelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		east, west := mixedPair(t, old)
		content := incompressible(64 << 10)
		east.createImage(image, "1MiB")
		east.put(image, 0, content)
		east.terminate()
		east.spoilStored(content[8<<10 : 12<<10])
		east.start()
		west.must("mirror", "add", dir)
		await(t, waitTimeout, "the follower names the image and the cure", func() error {
			m, err := west.mirrorNow(dir)
			return unless(contains(m.Error, image) && contains(m.Error, "overwritten"), "%+v, %v", m, err)
		})
		refuseOpen(t, west, image)
		east.put(image, 8<<10, bytes.Repeat([]byte{7}, 4<<10))
		awaitLevel(t, east, west, dir)
		sameContent(t, east, west, image)
	})
}

// A release repairs a block. If it has no checksums, its bytes must match the checksum here.
func TestReleaseRepairsAndVerifiesItsPeer(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachRelease(t, func(t *testing.T, old string) {
		current, older := mixedPair(t, old)
		content := incompressible(128 << 10)
		for i, roles := range [][2]*site{{current, older}, {older, current}} {
			primary, replica := roles[0], roles[1]
			dir := "vms/" + primary.name
			image, written := dir+"/disk", content[i*64<<10:][:64<<10]
			primary.createImage(image, "1MiB")
			primary.put(image, 0, written)
			replica.must("mirror", "add", dir)
			awaitLevel(t, primary, replica, dir)
			replica.must("mirror", "verify", dir)
			current.scrubFinds(dir, 0) // it proves what came from the release

			current.terminate()
			current.spoilStored(written[8<<10 : 12<<10])
			current.start()
			awaitLevel(t, primary, replica, dir)
			current.scrubFinds(dir, 1)
			sameContent(t, primary, replica, image)
			replica.must("mirror", "verify", dir)
		}
	})
}
