//go:build medium || long

package releases_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
)

// compact has a running site without keys compact its streams.
func compact(t *testing.T, s *harness.Site) {
	t.Helper()
	harness.Pad(t, s.JetStream(), harness.IdleFact())
	s.AwaitCompacted()
}

// TestSiteThatAReleaseHasFilled opens a site that could not assign its directories any more. It recovers, and works with the
// commands and a peer of the previous release.
func TestSiteThatAReleaseHasFilled(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	east.Adopt(filepath.Join(harness.SecondRelease.UnpackAlone(t, "full"), east.Name))
	west.Binary = harness.PreviousProgram(t)
	east.Start()
	west.Start()
	east.AwaitCompacted()
	east.Binary = west.Binary // only for commands
	for _, command := range []string{"status", "dir list", "pool list", "events"} {
		east.Must(strings.Fields(command)...)
	}
	harness.Peers(t, "vms", east, west)
	liveTogether(t, east, west)

	east.Terminate()
	east.Binary = harness.Program
	east.Start()
	if !bytes.Equal(east.ReadAll("vms/old/disk"), harness.NumberedBlocks()) {
		t.Error("the image has changed")
	}
	if r := east.Run("access", "compare"); r.Code != 0 || harness.Contains(east.LastWords(), "was a backup restored") {
		t.Errorf("the site counts as restored: %s", r)
	}
}

// controlBlocks returns the content of the files with the messages of the control streams, by path.
func controlBlocks(s *harness.Site) map[string]string {
	s.T.Helper()
	all := map[string]string{}
	for _, stream := range events.CompactedStreams() {
		blocks, _ := filepath.Glob(filepath.Join(s.Data(), "nats/jetstream/*/streams", stream, "msgs/*.blk"))
		for _, block := range blocks {
			content, err := os.ReadFile(block)
			if err != nil {
				s.T.Fatal(err)
			}
			all[block] = string(content)
		}
	}
	return all
}

// TestCompactedSiteGrowsAndIsRescued takes snapshots through a growth into a cluster, and back to one node.
func TestCompactedSiteGrowsAndIsRescued(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	first := c.Nodes[0]
	clustered := first.Flags
	first.Flags = []string{"--node", first.Node()}
	first.Start()
	first.CreateImage(harness.ClusterImage, "8MiB")
	first.Put(harness.ClusterImage, 0, harness.TextBlock("alone"))
	compact(t, first)
	first.Terminate()

	first.Flags = clustered
	c.Start(c.Nodes...)
	c.KeepThrice(harness.ClusterDirectory)
	c.AwaitWhole(harness.ClusterDirectory)
	for _, n := range c.Nodes {
		n.Kill()
	}
	survivor := c.Nodes[1]
	if plan := survivor.Rescue(); len(plan.Directories) != 1 || len(plan.LostNodes) != 2 {
		t.Fatalf("%+v", plan)
	}
	survivor.Start()
	survivor.AwaitHolds(harness.ClusterImage, "alone")
	survivor.AwaitNoAttention()
}

// TestDamagedSnapshotIsRebuilt spoils the snapshots of POOLS and DIRECTORIES, which `mend` rebuilds.
func TestDamagedSnapshotIsRebuilt(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/prod/a", "8MiB")
	s.Put("vms/prod/a", 0, harness.TextBlock("kept"))
	s.Must("mirror", "enable", "vms")
	compact(t, s)
	s.Terminate()
	if r := s.Run("mend", "--data", s.Data()); !harness.Contains(r.Stderr, "nothing is damaged") {
		t.Fatal(r)
	}
	for block, content := range controlBlocks(s) {
		if at := strings.Index(content, "stream_snapshot_part"); at >= 0 {
			spoilt := []byte(content)
			spoilt[at] ^= 1
			if err := os.WriteFile(block, spoilt, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	if code := s.Launch().ExitCode(t); code == 0 || !harness.Contains(s.LastWords(), "tidemark mend") {
		t.Fatalf("exit code %d\n%s", code, s.LastWords())
	}
	s.Must("mend", "--data", s.Data(), "--yes")
	s.Start()
	s.AwaitHolds("vms/prod/a", "kept")
	s.Must("mirror", "peer", "create-token", "vms") // mirroring is still enabled
	if out := s.Must("df"); !harness.Contains(out, "nats/aside/DIRECTORIES-") {
		t.Errorf("df does not list the replaced stream:\n%s", out)
	}
}
