//go:build long

package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/proto/api"
)

// copyFolder returns the folder of a directory's copy at a node.
func (s *site) copyFolder(dir string) string { return filepath.Join(s.data(), "replicas", s.idOf(dir)) }

// awaitFiles waits until files exist.
func awaitFiles(t *testing.T, names ...string) {
	t.Helper()
	await(t, waitTimeout, "files are back", func() (err error) {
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
	s, want := startSite(t, "east"), incompressible(repairedBytes)
	s.createImage(clusterImage, "1MiB")
	s.put(clusterImage, 0, want)
	s.must("snap", "create", clusterImage+"@s")
	folder, conn := s.copyFolder(clusterDirectory), s.dial(clusterImage)

	removeAll(t, folder)
	awaitFiles(t, filepath.Join(folder, "meta.db"))
	demandReads(t, conn, want)
	await(t, waitTimeout, "it is an event", func() error { return unless(len(s.lifecycle("files_restored")) == 1, "there is none") })

	removeAll(t, s.firstLayer(clusterDirectory))
	s.must("scrub", clusterDirectory, "--wait")
	if _, err := os.Stat(s.firstLayer(clusterDirectory)); err != nil {
		t.Errorf("after a scrub: %v", err)
	}

	removeAll(t, folder)
	s.terminate()
	s.start()
	demandReads(t, s.dial(clusterImage+"@s"), want)
}

// All masters lose their copies at once, so none may be given up for another.
func TestDeletedCopiesOfAllMastersAreWrittenAgain(t *testing.T) {
	t.Parallel()
	c, want := newCluster(t, "east"), incompressible(repairedBytes)
	c.startWithImage()
	c.owner(clusterImage, c.nodes...).put(clusterImage, 0, want)
	var folders, metadata []string
	for _, n := range c.nodes {
		n.awaitIntactLayer(want)
		folders = append(folders, n.copyFolder(clusterDirectory))
		metadata = append(metadata, filepath.Join(folders[len(folders)-1], "meta.db"))
	}
	for _, folder := range folders {
		removeAll(t, folder)
	}
	awaitFiles(t, metadata...)
	c.awaitSynced(clusterDirectory)
	for _, n := range c.nodes {
		n.awaitIntactLayer(want)
		demandReads(t, n.dial(clusterImage), want)
	}
}

// A standby cannot write its files again, because a file has taken the name of their folder.
func TestCopyWithLostFilesIsNotSound(t *testing.T) {
	t.Parallel()
	c, want := newCluster(t, "east"), incompressible(repairedBytes)
	c.startWithImage()
	owner := c.owner(clusterImage, c.nodes...)
	owner.put(clusterImage, 0, want)
	standby := c.but(owner)[0]
	standby.awaitIntactLayer(want)
	layers := standby.blockLayers(clusterDirectory)

	await(t, waitTimeout, "the copy is faulty", func() error {
		status, err := try[clusterStatus](owner, "cluster", "status", clusterDirectory)
		for _, n := range status.Nodes {
			if n.Node == standby.node() && n.State == string(api.MemberFaulty) && contains(n.Error, "deleted or replaced") {
				return nil
			}
		}
		return unless(false, "%+v, %v", status, err)
	})
	removeAll(t, layers)
	standby.awaitIntactLayer(want)
	c.awaitSynced(clusterDirectory)
}

// blockLayers replaces the folder of a copy's layers by a file, and returns its name.
func (s *site) blockLayers(dir string) string {
	s.t.Helper()
	layers := filepath.Dir(s.firstLayer(dir))
	if err := errors.Join(os.RemoveAll(layers), os.WriteFile(layers, nil, 0o600)); err != nil {
		s.t.Fatal(err)
	}
	return layers
}
