//go:build long

package e2e_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// cutLayers empties the layer files of a directory's copy, as a faulty file system may.
func (s *site) cutLayers(dir string) {
	s.t.Helper()
	layers, err := filepath.Glob(filepath.Join(s.data(), "replicas", s.idOf(dir), "layers", "*.img"))
	if err != nil || len(layers) == 0 {
		s.t.Fatal("no layers", err)
	}
	for _, file := range layers {
		if err := os.Truncate(file, 0); err != nil {
			s.t.Fatal(err)
		}
	}
}

// writtenPair returns two sites with the content of vms/a/disk in their layer files.
func writtenPair(t *testing.T) (east, west *site) {
	t.Helper()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = journal.DefaultTimeouts().ReplicaSilence })
	east, west = pair(t)
	east.createImage("vms/a/disk", "1MiB")
	east.put("vms/a/disk", 0, incompressible(64<<10))
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	return east, west
}

// No copy can read a block, until the replica's file is put back.
func TestConditionOfDamagedLayers(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := writtenPair(t)
	o := observe(t, east)
	east.cutLayers("vms/a")
	west.cutLayers("vms/a")
	conn := east.dial("vms/a/disk")
	if err := conn.ReadAt(t.Context(), make([]byte, 4096), 0); err == nil {
		t.Fatal("a block that is gone was read")
	}
	hangUp(conn)
	o.expect(condition.ImageUnreadable, "vms/a")
	o.remedy(condition.ImageUnreadable, "vms/a", pastingAfter("image repair", "bring back a copy", func() { west.overwriteLayer("vms/a", incompressible(64<<10), 0) }))
}

// A replica cannot store a write far into an image, not even in the many files that its size limit asks for.
func TestConditionOfAQuarantinedImage(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := writtenPair(t)
	o := observe(t, west)
	east.createImage("vms/a/huge", "1TiB")
	lift := west.limitFileSize(64 << 20)
	east.put("vms/a/huge", 900<<30, incompressible(4096))
	o.expect(condition.ImageQuarantined, "vms/a")
	awaitUnprotected := func(want int) {
		o.await("the primary knows whether the replica could take over", func() error {
			got := query[drillStatus](east, "status").Protection[0].Replica
			return unless(got.None == want, "%+v", got)
		})
	}
	awaitUnprotected(1)
	o.remedy(condition.ImageQuarantined, "vms/a", pastingAfter("mirror resync", "fix the cause", lift))
	awaitUnprotected(0)
}

// A copy of a replica's data folder is started beside it.
func TestConditionOfADuplicateReplica(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := writtenPair(t)
	o, twin := observe(t, east), newSite(t, "west")
	west.terminate()
	runTool(t, "", "cp", "-a", "--sparse=always", west.data(), twin.data())
	west.start()
	twin.start()
	await(t, waitTimeout, "both copies have reported", func() error {
		east.mark("vms/a", 1)
		return unless(len(east.lifecycle("duplicated")) > 0, "no event yet")
	})
	o.expect(condition.DirectoryError, "vms/a")
}

func TestConditionOfAReplicaWhosePoolIsNotMirrored(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	_, west := writtenPair(t)
	o := observe(t, west)
	west.must("mirror", "disable", "vms")
	o.expect(condition.DirectoryError, "vms/a")
	o.remedy(condition.DirectoryError, "vms/a", pasting("mirror enable"))
}

// A copy has a layer file that only newer metadata can know.
func TestConditionOfStrayFiles(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	s.createWritten("vms/a/disk")
	stray := filepath.Join(s.data(), "replicas", s.idOf("vms/a"), "layers", "99.img")
	s.terminate()
	if err := os.WriteFile(stray, incompressible(4096), 0o600); err != nil {
		t.Fatal(err)
	}
	s.start()
	o := observe(t, s)
	o.expect(condition.StrayFiles, "vms/a")
	o.remedy(condition.StrayFiles, "vms/a", byHand("delete them", func() { removeAll(t, stray+".stray") }))
}

func TestConditionsOfADirectoryWithoutANode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s, owner := fencedSite(t)
	s.createWritten("vms/a/disk")
	o := observe(t, s)
	owner.stop(t)
	o.expect(condition.DirectoryStalled, "vms/a")
	o.remedy(condition.DirectoryStalled, "vms/a", byHand("start a node", func() {
		s.serve("owner", "--services", "journal", "--nats-url", s.url(), "--nbd", "unix:"+s.socket, "--http", "").awaitReady(t)
	}))
}

// A directory is to have a copy for which no node runs.
func TestConditionOfACopyWithoutANode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newNodes(t, "east", "spare")
	s.createWritten("vms/a/disk")
	o := observe(t, s.site)
	s.parts["spare"].stop(t)
	s.must("cluster", "set", "vms/a", "--slaves", "1")
	o.expect(condition.DirectoryMoving, "vms/a")
	o.remedy(condition.DirectoryMoving, "vms/a", looking("cluster status", "", func() { s.must("cluster", "set", "vms/a", "--slaves", "0") }))
}
