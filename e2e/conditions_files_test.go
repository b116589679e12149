//go:build long

package e2e_test

import (
	"strings"
	"testing"

	"tidemark/internal/status/condition"
)

// The files of a copy are deleted, and cannot be written again. Later its checksums are deleted while it is stopped.
func TestConditionsOfLostFiles(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s, want := startSite(t, "east"), incompressible(repairedBytes)
	s.createImage(clusterImage, "1MiB")
	s.put(clusterImage, 0, want)
	s.terminate() // so that no checkpoint needs the folder
	s.start()
	o, sums := observe(t, s), strings.TrimSuffix(s.firstLayer(clusterDirectory), ".img")+".sum"
	layers := s.blockLayers(clusterDirectory)
	if r := s.run("scrub", clusterDirectory, "--wait"); r.code != 1 || !contains(r.stdout, "deleted or replaced") {
		t.Error(r)
	}
	o.expect(condition.FilesLost, clusterDirectory)
	demandReads(t, s.dial(clusterImage), want)
	removeAll(t, layers)
	o.expectEnded(condition.FilesLost, clusterDirectory)

	s.terminate()
	removeAll(t, sums)
	s.start()
	s.awaitIntactLayer(want)
	demandReads(t, s.dial(clusterImage), want)
	s.terminate()
	s.start()
	o.expect(condition.ChecksumsLost, clusterDirectory)
	s.must("scrub", clusterDirectory, "--wait")
	o.expectEnded(condition.ChecksumsLost, clusterDirectory)
}
