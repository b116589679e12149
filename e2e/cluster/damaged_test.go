//go:build medium || long

package cluster_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// recordText is in the Raft log as it is: NATS compresses only longer messages.
const recordText = "the write that only two nodes have"

// strandWrite flushes a write while one node is down, and kills the two that have it.
func strandWrite(t *testing.T, flags ...string) (c *harness.Cluster, owner, other, away *harness.Site) {
	t.Helper()
	tier.Long(t)
	t.Parallel()
	c = harness.NewCluster(t, "east", flags...)
	c.StartWithImage()
	c.AwaitWhole(harness.ClusterDirectory)
	owner = c.Owner(harness.ClusterImage, c.Nodes...)
	other, away = c.But(owner)[0], c.But(owner)[1]
	away.Terminate()
	c.FlushBlock(owner)
	owner.Put(harness.ClusterImage, 0, harness.TextBlock(recordText))
	owner.Kill()
	other.Kill()
	return c, owner, other, away
}

// natsFilesWith returns the contents of the files in a node's NATS store that match a pattern and contain a text.
func natsFilesWith(s *harness.Site, pattern, text string) map[string][]byte {
	found := map[string][]byte{}
	files, _ := filepath.Glob(filepath.Join(s.Data(), "nats", "jetstream", pattern)) // a wrong pattern finds nothing
	for _, file := range files {
		if content, err := os.ReadFile(file); err == nil && bytes.Contains(content, []byte(text)) {
			found[file] = content
		}
	}
	return found
}

// changeNATSFile rewrites those files.
func changeNATSFile(s *harness.Site, pattern, text string, change func(content []byte, at int) []byte) {
	s.T.Helper()
	files := natsFilesWith(s, pattern, text)
	if len(files) == 0 {
		s.T.Fatalf("no %s of %s contains %q", pattern, s.Node(), text)
	}
	for file, content := range files {
		if err := os.WriteFile(file, change(content, bytes.Index(content, []byte(text))), 0o600); err != nil {
			s.T.Fatal(err)
		}
	}
}

const raftBlocks = "SYS/_js_/*/msgs/*.blk"

func flipBitAt(content []byte, at int) []byte { content[at] ^= 1; return content }

// appendTorn leaves the start of a record at the end of a block.
func appendTorn(content []byte, _ int) []byte {
	return append(content, "\x00\x10\x00\x00 of a record of 4 KiB"...)
}

// awaitAdvice waits until status names a way on.
func awaitAdvice(s *harness.Site, texts ...string) {
	s.T.Helper()
	for _, text := range texts {
		harness.Await(s.T, harness.WaitTimeout, "status at "+s.Node()+" says "+text, func() error {
			r := s.Run("status", "--all")
			return harness.Unless(r.Code != 0 && harness.Contains(r.String(), text), "%s", r)
		})
	}
}

func removeDamagedStores(t *testing.T, s *harness.Site) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, "status names the damaged store", func() error {
		status := s.Must("status", "--all")
		return harness.Unless(harness.Contains(status, "store-damaged"), "%s", status)
	})
	harness.RunTool(t, "", "rm", "-rf", filepath.Join(s.Data(), "nats", "aside"), filepath.Join(s.Data(), "nats", "damaged"))
}

func TestLostRecordElectsNoLeader(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func([]byte, int) []byte{
		"flipped": flipBitAt,
		"cut off": func(content []byte, at int) []byte { return content[:at] },
	} {
		t.Run(name, func(t *testing.T) {
			c, owner, other, away := strandWrite(t)
			changeNATSFile(other, raftBlocks, recordText, change)
			away.Launch()
			other.LaunchUntil(harness.NotVoting, 1)
			awaitAdvice(away, "node "+other.Node()+" does not vote", "start the nodes that are away")
			c.Start(owner)
			other.AwaitReady(t)
			away.AwaitReady(t)
			c.AwaitWhole(harness.ClusterDirectory)
			for _, n := range c.Nodes {
				n.DemandHolds(harness.ClusterImage, recordText)
			}
			if _, err := os.Stat(filepath.Join(other.Data(), "nats", "aside")); err == nil {
				removeDamagedStores(t, other)
			}
			demandBlock(c, owner)
		})
	}
}

func TestDamagedNodeIsRescuedAsStatusSays(t *testing.T) {
	_, _, other, away := strandWrite(t)
	changeNATSFile(other, raftBlocks, recordText, flipBitAt)
	away.Launch()
	other.LaunchUntil(harness.NotVoting, 1)
	awaitAdvice(other, "cluster rescue --data "+other.Data(), "are then lost")
	away.Terminate()
	other.Terminate()
	other.Rescue()
	other.Start()
	other.AwaitHolds(harness.ClusterImage)
	if !other.HasBlock(harness.ClusterImage) {
		t.Error("a write from before the damage is lost")
	}
}

func TestTornNodeGoesOnAsStatusSays(t *testing.T) {
	c, owner, other, away := strandWrite(t)
	changeNATSFile(other, raftBlocks, recordText, appendTorn)
	away.Launch()
	other.LaunchUntil(harness.NotVoting, 1)
	awaitAdvice(away, "start it with an empty --data", "is then lost")
	owner.EmptyData(t)
	c.Start(owner)
	other.AwaitReady(t)
	away.AwaitReady(t)
	demandBlock(c, other)
	away.DemandHolds(harness.ClusterImage, recordText)
}

func TestTornLogsAtAllNodesHeal(t *testing.T) {
	c, owner, _, _ := strandWrite(t)
	for _, n := range c.Nodes {
		changeNATSFile(n, raftBlocks, "", appendTorn)
	}
	c.Start(c.Nodes...)
	demandBlock(c, owner)
}

func TestDamagedSnapshotHealsFromTheOthers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, _ := harness.ThreeMasters(t)
	c.FlushBlock(c.Nodes...)
	c.AwaitWhole(harness.ClusterDirectory)
	n := c.Nodes[1]
	n.Terminate()
	changeNATSFile(n, "SYS/_js_/_meta_/snapshots/*", "", flipBitAt)
	c.Start(n)
	removeDamagedStores(t, n)
	demandBlock(c, c.Nodes[0])
}

// NATS keeps writing to the descriptors of the deleted files.
func TestStoresDeletedUnderRunningNodesAreCopiedAgain(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, _ := harness.ThreeMasters(t)
	c.AwaitWhole(harness.ClusterDirectory)
	deleted, whole := c.Nodes[:2], c.Nodes[2]
	for _, n := range deleted {
		harness.RunTool(t, "", "mv", filepath.Join(n.Data(), "nats", "jetstream"), filepath.Join(n.Dir, "deleted"))
		harness.RunTool(t, "", "rm", "-r", filepath.Join(n.Dir, "deleted"))
	}
	c.FlushBlock(c.Nodes...)
	for _, n := range deleted {
		harness.Await(t, harness.WaitTimeout, "status names the store of "+n.Node(), func() error {
			r := whole.Run("status", "--all")
			return harness.Unless(harness.Contains(r.String(), filepath.Join(n.Data(), "nats", "aside", "store-damaged")), "%s", r)
		})
	}
	c.AwaitWhole(harness.ClusterDirectory)
	c.Owner(harness.ClusterImage, c.Nodes...).Put(harness.ClusterImage, 0, harness.TextBlock(recordText)) // so one of the two has the whole journal
	for _, n := range c.Nodes {
		n.Kill()
	}
	whole.EmptyData(t)
	c.Start(c.Nodes...)
	if !c.Owner(harness.ClusterImage, c.Nodes...).HasBlock(harness.ClusterImage) {
		t.Error("the flushed block is lost")
	}
}

// Both damaged nodes have to vote, so neither can replace its whole store.
func TestTwoNodesWithDifferentDamagedJournalsHeal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, _ := harness.ThreeMasters(t)
	const second = "vms/web"
	c.Nodes[0].CreateImage(second+"/disk", "8MiB")
	c.KeepThrice(second)
	damagedAt := map[string]*harness.Site{harness.ClusterDirectory: c.Nodes[0], second: c.Nodes[2]}
	textOf := func(directory string) string { return "a write to " + directory }
	for directory := range damagedAt {
		c.Owner(directory+"/disk", c.Nodes...).Put(directory+"/disk", 0, harness.TextBlock(textOf(directory)))
		c.AwaitWhole(directory)
	}
	for _, n := range c.Nodes {
		n.Terminate()
	}
	const journalBlocks = "TIDEMARK/streams/JOURNAL*/msgs/*.blk"
	for directory, n := range damagedAt {
		changeNATSFile(n, journalBlocks, textOf(directory), flipBitAt)
	}
	c.Start(c.Nodes...)
	for directory, n := range damagedAt {
		c.AwaitWhole(directory)
		n.DemandHolds(directory+"/disk", textOf(directory))
		harness.Await(t, harness.WaitTimeout, n.Node()+" has the record again", func() error {
			return harness.Unless(len(natsFilesWith(n, journalBlocks, textOf(directory))) > 0, "no journal has it")
		})
	}
	c.Nodes[1].Kill()
	c.FlushBlock(c.But(c.Nodes[1])...)
}
