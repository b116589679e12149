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
	o.remedy(condition.FilesLost, clusterDirectory, looking("image list", "remove that obstacle", func() { removeAll(t, layers) }))

	s.terminate()
	removeAll(t, sums)
	s.start()
	s.awaitIntactLayer(want)
	demandReads(t, s.dial(clusterImage), want)
	s.terminate()
	s.start()
	o.expect(condition.ChecksumsLost, clusterDirectory)
	o.remedy(condition.ChecksumsLost, clusterDirectory, pasting("scrub"))
}
