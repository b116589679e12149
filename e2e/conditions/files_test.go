//go:build long

package conditions_test

import (
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// The files of a copy are deleted, and cannot be written again. Later its checksums are deleted while it is stopped.
func TestConditionsOfLostFiles(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s, want := harness.StartSite(t, "east"), harness.Incompressible(harness.RepairedBytes)
	s.CreateImage(harness.ClusterImage, "1MiB")
	s.Put(harness.ClusterImage, 0, want)
	s.Terminate() // so that no checkpoint needs the folder
	s.Start()
	o, sums := observe(t, s), strings.TrimSuffix(s.FirstLayer(harness.ClusterDirectory), ".img")+".sum"
	layers := s.BlockLayers(harness.ClusterDirectory)
	if r := s.Run("scrub", harness.ClusterDirectory, "--wait"); r.Code != 1 || !harness.Contains(r.Stdout, "deleted or replaced") {
		t.Error(r)
	}
	o.expect(condition.FilesLost, harness.ClusterDirectory)
	harness.DemandReads(t, s.Dial(harness.ClusterImage), want)
	o.remedy(condition.FilesLost, harness.ClusterDirectory, looking("image list", "remove that obstacle", func() { harness.RemoveAll(t, layers) }))

	s.Terminate()
	harness.RemoveAll(t, sums)
	s.Start()
	s.AwaitIntactLayer(want)
	harness.DemandReads(t, s.Dial(harness.ClusterImage), want)
	s.Terminate()
	s.Start()
	o.expect(condition.ChecksumsLost, harness.ClusterDirectory)
	o.remedy(condition.ChecksumsLost, harness.ClusterDirectory, pasting("scrub"))
}
