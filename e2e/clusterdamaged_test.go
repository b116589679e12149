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

// changeNATSFile rewrites the files in a node's NATS store that match a pattern and contain a text.
func (s *site) changeNATSFile(pattern, text string, change func(content []byte, at int) []byte) {
	s.t.Helper()
	files, err := filepath.Glob(filepath.Join(s.data(), "nats", "jetstream", pattern))
	changed := false
	for _, file := range files {
		content, _ := os.ReadFile(file) // then it does not contain the text
		if at := bytes.Index(content, []byte(text)); at >= 0 && err == nil {
			changed, err = true, os.WriteFile(file, change(content, at), 0o600)
		}
	}
	if err != nil || !changed {
		s.t.Fatalf("%s of %s, with %q: %v", pattern, s.node(), text, err)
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
			r := s.run("status")
			return unless(r.code != 0 && contains(r.String(), text), "%s", r)
		})
	}
}

func (s *site) removeDamagedStores(t *testing.T) {
	t.Helper()
	await(t, waitTimeout, "status names the damaged store", func() error {
		status := s.must("status")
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
			r := whole.run("status")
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
