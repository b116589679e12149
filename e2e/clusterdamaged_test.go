package e2e_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// recordText is in the Raft log as it is: NATS compresses only longer messages.
const recordText = "the write that only two nodes have"

// strandWrite flushes a write while one node is down, and kills the two that have it.
func strandWrite(t *testing.T, flags ...string) (c *cluster, owner, other, away *site) {
	t.Helper()
	sitetest.Long(t)
	t.Parallel()
	c = newCluster(t, "east", flags...)
	c.startWithImage()
	c.awaitWhole(clusterDirectory)
	owner = c.owner(clusterImage, c.nodes...)
	other, away = c.but(owner)[0], c.but(owner)[1]
	away.terminate()
	c.flushBlock(owner)
	owner.put(clusterImage, 0, textBlock(recordText))
	owner.kill()
	other.kill()
	return c, owner, other, away
}

// natsFilesWith returns the contents of the files in a node's NATS store that match a pattern and contain a text.
func (s *site) natsFilesWith(pattern, text string) map[string][]byte {
	found := map[string][]byte{}
	files, _ := filepath.Glob(filepath.Join(s.data(), "nats", "jetstream", pattern)) // a wrong pattern finds nothing
	for _, file := range files {
		if content, err := os.ReadFile(file); err == nil && bytes.Contains(content, []byte(text)) {
			found[file] = content
		}
	}
	return found
}

// changeNATSFile rewrites those files.
func (s *site) changeNATSFile(pattern, text string, change func(content []byte, at int) []byte) {
	s.t.Helper()
	files := s.natsFilesWith(pattern, text)
	if len(files) == 0 {
		s.t.Fatalf("no %s of %s contains %q", pattern, s.node(), text)
	}
	for file, content := range files {
		if err := os.WriteFile(file, change(content, bytes.Index(content, []byte(text))), 0o600); err != nil {
			s.t.Fatal(err)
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
func (s *site) awaitAdvice(texts ...string) {
	s.t.Helper()
	for _, text := range texts {
		await(s.t, waitTimeout, "status at "+s.node()+" says "+text, func() error {
			r := s.run("status", "--all")
			return unless(r.code != 0 && contains(r.String(), text), "%s", r)
		})
	}
}

func (s *site) removeDamagedStores(t *testing.T) {
	t.Helper()
	await(t, waitTimeout, "status names the damaged store", func() error {
		status := s.must("status", "--all")
		return unless(contains(status, "store-damaged"), "%s", status)
	})
	runTool(t, "", "rm", "-rf", filepath.Join(s.data(), "nats", "aside"), filepath.Join(s.data(), "nats", "damaged"))
}

func TestLostRecordElectsNoLeader(t *testing.T) {
	for name, change := range map[string]func([]byte, int) []byte{
		"flipped": flipBitAt,
		"cut off": func(content []byte, at int) []byte { return content[:at] },
	} {
		t.Run(name, func(t *testing.T) {
			c, owner, other, away := strandWrite(t)
			other.changeNATSFile(raftBlocks, recordText, change)
			away.launch()
			other.launchUntil(notVoting, 1)
			away.awaitAdvice("node "+other.node()+" does not vote", "start the nodes that are away")
			c.start(owner)
			other.awaitReady(t)
			away.awaitReady(t)
			c.awaitWhole(clusterDirectory)
			for _, n := range c.nodes {
				n.demandHolds(clusterImage, recordText)
			}
			if _, err := os.Stat(filepath.Join(other.data(), "nats", "aside")); err == nil {
				other.removeDamagedStores(t)
			}
			c.demandBlock(owner)
		})
	}
}

func TestDamagedNodeIsRescuedAsStatusSays(t *testing.T) {
	_, _, other, away := strandWrite(t)
	other.changeNATSFile(raftBlocks, recordText, flipBitAt)
	away.launch()
	other.launchUntil(notVoting, 1)
	other.awaitAdvice("cluster rescue --data "+other.data(), "are then lost")
	away.terminate()
	other.terminate()
	other.rescue()
	other.start()
	other.awaitHolds(clusterImage)
	if !other.hasBlock(clusterImage) {
		t.Error("a write from before the damage is lost")
	}
}

func TestTornNodeGoesOnAsStatusSays(t *testing.T) {
	c, owner, other, away := strandWrite(t)
	other.changeNATSFile(raftBlocks, recordText, appendTorn)
	away.launch()
	other.launchUntil(notVoting, 1)
	away.awaitAdvice("start it with an empty --data", "is then lost")
	owner.emptyData(t)
	c.start(owner)
	other.awaitReady(t)
	away.awaitReady(t)
	c.demandBlock(other)
	away.demandHolds(clusterImage, recordText)
}

func TestTornLogsAtAllNodesHeal(t *testing.T) {
	c, owner, _, _ := strandWrite(t)
	for _, n := range c.nodes {
		n.changeNATSFile(raftBlocks, "", appendTorn)
	}
	c.start(c.nodes...)
	c.demandBlock(owner)
}

func TestDamagedSnapshotHealsFromTheOthers(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, _ := threeMasters(t)
	c.flushBlock(c.nodes...)
	c.awaitWhole(clusterDirectory)
	n := c.nodes[1]
	n.terminate()
	n.changeNATSFile("SYS/_js_/_meta_/snapshots/*", "", flipBitAt)
	c.start(n)
	n.removeDamagedStores(t)
	c.demandBlock(c.nodes[0])
}

// NATS keeps writing to the descriptors of the deleted files.
func TestStoresDeletedUnderRunningNodesAreCopiedAgain(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, _ := threeMasters(t)
	c.awaitWhole(clusterDirectory)
	deleted, whole := c.nodes[:2], c.nodes[2]
	for _, n := range deleted {
		runTool(t, "", "mv", filepath.Join(n.data(), "nats", "jetstream"), filepath.Join(n.dir, "deleted"))
		runTool(t, "", "rm", "-r", filepath.Join(n.dir, "deleted"))
	}
	c.flushBlock(c.nodes...)
	for _, n := range deleted {
		await(t, waitTimeout, "status names the store of "+n.node(), func() error {
			r := whole.run("status", "--all")
			return unless(contains(r.String(), filepath.Join(n.data(), "nats", "aside", "store-damaged")), "%s", r)
		})
	}
	c.awaitWhole(clusterDirectory)
	c.owner(clusterImage, c.nodes...).put(clusterImage, 0, textBlock(recordText)) // so one of the two has the whole journal
	for _, n := range c.nodes {
		n.kill()
	}
	whole.emptyData(t)
	c.start(c.nodes...)
	if !c.owner(clusterImage, c.nodes...).hasBlock(clusterImage) {
		t.Error("the flushed block is lost")
	}
}

// Both damaged nodes have to vote, so neither can replace its whole store.
func TestTwoNodesWithDifferentDamagedJournalsHeal(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, _ := threeMasters(t)
	const second = "vms/web"
	c.nodes[0].createImage(second+"/disk", "8MiB")
	c.keepThrice(second)
	damagedAt := map[string]*site{clusterDirectory: c.nodes[0], second: c.nodes[2]}
	textOf := func(directory string) string { return "a write to " + directory }
	for directory := range damagedAt {
		c.owner(directory+"/disk", c.nodes...).put(directory+"/disk", 0, textBlock(textOf(directory)))
		c.awaitWhole(directory)
	}
	for _, n := range c.nodes {
		n.terminate()
	}
	const journalBlocks = "TIDEMARK/streams/JOURNAL*/msgs/*.blk"
	for directory, n := range damagedAt {
		n.changeNATSFile(journalBlocks, textOf(directory), flipBitAt)
	}
	c.start(c.nodes...)
	for directory, n := range damagedAt {
		c.awaitWhole(directory)
		n.demandHolds(directory+"/disk", textOf(directory))
		await(t, waitTimeout, n.node()+" has the record again", func() error {
			return unless(len(n.natsFilesWith(journalBlocks, textOf(directory))) > 0, "no journal has it")
		})
	}
	c.nodes[1].kill()
	c.flushBlock(c.but(c.nodes[1])...)
}
