//go:build long

package integrity_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
)

// copyFolder returns the folder of a directory's copy at a node.
func copyFolder(s *harness.Site, dir string) string {
	return filepath.Join(s.Data(), "replicas", s.IDOf(dir))
}

// awaitFiles waits until files exist.
func awaitFiles(t *testing.T, names ...string) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, "files are back", func() (err error) {
		for _, name := range names {
			_, failed := os.Stat(name)
			err = errors.Join(err, failed)
		}
		return err
	})
}

// The site has no other copy, so only the descriptors of its process have the data.
func TestDeletedCopyIsWrittenAgain(t *testing.T) {
	t.Parallel()
	s, want := harness.StartSite(t, "east"), harness.Incompressible(harness.RepairedBytes)
	s.CreateImage(harness.ClusterImage, "1MiB")
	s.Put(harness.ClusterImage, 0, want)
	s.Must("snap", "create", harness.ClusterImage+"@s")
	folder, conn := copyFolder(s, harness.ClusterDirectory), s.Dial(harness.ClusterImage)

	harness.RemoveAll(t, folder)
	awaitFiles(t, filepath.Join(folder, "meta.db"))
	harness.DemandReads(t, conn, want)
	harness.Await(t, harness.WaitTimeout, "it is an event", func() error { return harness.Unless(len(s.Lifecycle("files_restored")) == 1, "there is none") })

	harness.RemoveAll(t, s.FirstLayer(harness.ClusterDirectory))
	s.Must("scrub", harness.ClusterDirectory, "--wait")
	if _, err := os.Stat(s.FirstLayer(harness.ClusterDirectory)); err != nil {
		t.Errorf("after a scrub: %v", err)
	}

	harness.RemoveAll(t, folder)
	s.Terminate()
	s.Start()
	harness.DemandReads(t, s.Dial(harness.ClusterImage+"@s"), want)
}

// All masters lose their copies at once, so none may be given up for another.
func TestDeletedCopiesOfAllMastersAreWrittenAgain(t *testing.T) {
	t.Parallel()
	c, want := harness.NewCluster(t, "east"), harness.Incompressible(harness.RepairedBytes)
	c.StartWithImage()
	c.Owner(harness.ClusterImage, c.Nodes...).Put(harness.ClusterImage, 0, want)
	var folders, metadata []string
	for _, n := range c.Nodes {
		n.AwaitIntactLayer(want)
		folders = append(folders, copyFolder(n, harness.ClusterDirectory))
		metadata = append(metadata, filepath.Join(folders[len(folders)-1], "meta.db"))
	}
	for _, folder := range folders {
		harness.RemoveAll(t, folder)
	}
	awaitFiles(t, metadata...)
	c.AwaitSynced(harness.ClusterDirectory)
	for _, n := range c.Nodes {
		n.AwaitIntactLayer(want)
		harness.DemandReads(t, n.Dial(harness.ClusterImage), want)
	}
}

// A standby cannot write its files again, because a file has taken the name of their folder.
func TestCopyWithLostFilesIsNotSound(t *testing.T) {
	t.Parallel()
	c, want := harness.NewCluster(t, "east"), harness.Incompressible(harness.RepairedBytes)
	c.StartWithImage()
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	owner.Put(harness.ClusterImage, 0, want)
	standby := c.But(owner)[0]
	standby.AwaitIntactLayer(want)
	layers := standby.BlockLayers(harness.ClusterDirectory)

	harness.Await(t, harness.WaitTimeout, "the copy is faulty", func() error {
		status, err := harness.Try[harness.ClusterStatus](owner, "cluster", "status", harness.ClusterDirectory)
		for _, n := range status.Nodes {
			if n.Node == standby.Node() && n.State == string(api.MemberFaulty) && harness.Contains(n.Error, "deleted or replaced") {
				return nil
			}
		}
		return harness.Unless(false, "%+v, %v", status, err)
	})
	harness.RemoveAll(t, layers)
	standby.AwaitIntactLayer(want)
	c.AwaitSynced(harness.ClusterDirectory)
}
