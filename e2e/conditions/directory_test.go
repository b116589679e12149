//go:build long

package conditions_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// cutLayers empties the layer files of a directory's copy, as a faulty file system may.
func cutLayers(s *harness.Site, dir string) {
	s.T.Helper()
	layers, err := filepath.Glob(filepath.Join(s.Data(), "replicas", s.IDOf(dir), "layers", "*.img"))
	if err != nil || len(layers) == 0 {
		s.T.Fatal("no layers", err)
	}
	for _, file := range layers {
		if err := os.Truncate(file, 0); err != nil {
			s.T.Fatal(err)
		}
	}
}

// writtenPair returns two sites with the content of vms/a/disk in their layer files.
func writtenPair(t *testing.T) (east, west *harness.Site) {
	t.Helper()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = journal.DefaultTimeouts().ReplicaSilence })
	east, west = harness.Pair(t)
	east.CreateImage("vms/a/disk", "1MiB")
	east.Put("vms/a/disk", 0, harness.Incompressible(64<<10))
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	return east, west
}

// No copy can read a block, until the replica's file is put back.
func TestConditionOfDamagedLayers(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := writtenPair(t)
	o := observe(t, east)
	cutLayers(east, "vms/a")
	cutLayers(west, "vms/a")
	conn := east.Dial("vms/a/disk")
	if err := conn.ReadAt(t.Context(), make([]byte, 4096), 0); err == nil {
		t.Fatal("a block that is gone was read")
	}
	harness.HangUp(conn)
	o.expect(condition.ImageUnreadable, "vms/a")
	o.remedy(condition.ImageUnreadable, "vms/a", pastingAfter("image repair", "bring back a copy", func() { west.OverwriteLayer("vms/a", harness.Incompressible(64<<10), 0) }))
}

// A replica cannot store a write far into an image, not even in the many files that its size limit asks for.
func TestConditionOfAQuarantinedImage(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := writtenPair(t)
	o := observe(t, west)
	east.CreateImage("vms/a/huge", "1TiB")
	lift := west.LimitFileSize(64 << 20)
	east.Put("vms/a/huge", 900<<30, harness.Incompressible(4096))
	o.expect(condition.ImageQuarantined, "vms/a")
	awaitUnprotected := func(want int) {
		o.await("the primary knows whether the replica could take over", func() error {
			got := harness.Query[drillStatus](east, "status").Protection[0].Replica
			return harness.Unless(got.None == want, "%+v", got)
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
	o, twin := observe(t, east), harness.NewSite(t, "west")
	west.Terminate()
	harness.RunTool(t, "", "cp", "-a", "--sparse=always", west.Data(), twin.Data())
	west.Start()
	twin.Start()
	harness.Await(t, harness.WaitTimeout, "both copies have reported", func() error {
		east.Mark("vms/a", 1)
		return harness.Unless(len(east.Lifecycle("duplicated")) > 0, "no event yet")
	})
	o.expect(condition.DirectoryError, "vms/a")
}

func TestConditionOfAReplicaWhosePoolIsNotMirrored(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	_, west := writtenPair(t)
	o := observe(t, west)
	west.Must("mirror", "disable", "vms")
	o.expect(condition.DirectoryError, "vms/a")
	o.remedy(condition.DirectoryError, "vms/a", pasting("mirror enable"))
}

// A copy has a layer file that only newer metadata can know.
func TestConditionOfStrayFiles(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	createWritten(s, "vms/a/disk")
	stray := filepath.Join(s.Data(), "replicas", s.IDOf("vms/a"), "layers", "99.img")
	s.Terminate()
	if err := os.WriteFile(stray, harness.Incompressible(4096), 0o600); err != nil {
		t.Fatal(err)
	}
	s.Start()
	o := observe(t, s)
	o.expect(condition.StrayFiles, "vms/a")
	o.remedy(condition.StrayFiles, "vms/a", byHand("delete them", func() { harness.RemoveAll(t, stray+".stray") }))
}

func TestConditionsOfADirectoryWithoutANode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s, owner := harness.FencedSite(t)
	createWritten(s, "vms/a/disk")
	o := observe(t, s)
	owner.Stop(t)
	o.expect(condition.DirectoryStalled, "vms/a")
	o.remedy(condition.DirectoryStalled, "vms/a", byHand("start a node", func() {
		s.Serve("owner", "--services", "journal", "--nats-url", s.URL(), "--nbd", "unix:"+s.Socket, "--http", "").AwaitReady(t)
	}))
}

// A directory is to have a copy for which no node runs.
func TestConditionOfACopyWithoutANode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.NewNodes(t, "east", "spare")
	createWritten(s.Site, "vms/a/disk")
	o := observe(t, s.Site)
	s.Parts["spare"].Stop(t)
	s.Must("cluster", "set", "vms/a", "--slaves", "1")
	o.expect(condition.DirectoryMoving, "vms/a")
	o.remedy(condition.DirectoryMoving, "vms/a", looking("cluster status", "", func() { s.Must("cluster", "set", "vms/a", "--slaves", "0") }))
}
