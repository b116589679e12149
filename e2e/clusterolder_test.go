package e2e_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
)

const (
	flushedAt = 5 << 20
	notVoting = "this node does not vote"
)

func flushedBlock() []byte { return bytes.Repeat([]byte("flushed!"), 512) }

// backUp copies the data folder of a stopped node, and returns what puts the copy in its place.
func (s *site) backUp(t *testing.T) (restore func()) {
	t.Helper()
	backup := filepath.Join(t.TempDir(), "backup")
	runTool(t, "", "cp", "-a", "--sparse=always", s.data(), backup)
	return func() {
		t.Helper()
		s.emptyData(t)
		runTool(t, "", "cp", "-a", "--sparse=always", backup+"/.", s.data())
		runTool(t, "", "sync", "-f", s.data()) // a power cut may follow
		runTool(t, "", "rm", "-r", backup)
	}
}

// emptyData leaves the folder itself, which may be a mount point.
func (s *site) emptyData(t *testing.T) {
	t.Helper()
	runTool(t, "", "find", s.data(), "-mindepth", "1", "-delete")
}

// removeStampFile leaves a node as it is after a rollback of its whole machine.
func (s *site) removeStampFile() {
	if err := os.Remove(s.data() + ".guests.stamp"); err != nil {
		s.t.Fatal(err)
	}
}

// awaitSeen waits until s has recorded the present age of each other node's store. A node that has just joined serves
// before the others have done that.
func (s *site) awaitSeen(others ...*site) {
	s.t.Helper()
	type stamps struct {
		Stamp int64
		Seen  map[string]int64
	}
	read := func(n *site) (record stamps) {
		text, err := os.ReadFile(filepath.Join(n.data(), "nats", "stamp.json"))
		if err := cmp.Or(err, json.Unmarshal(text, &record)); err != nil {
			s.t.Fatal(err)
		}
		return record
	}
	for _, n := range others {
		stamp := read(n).Stamp
		await(s.t, waitTimeout, s.node()+" has seen "+n.node(), func() error { return unless(read(s).Seen[n.node()] >= stamp, "not yet") })
	}
}

// launchUntil starts a node, and waits until it has logged a text so many times.
func (s *site) launchUntil(text string, times int) {
	s.t.Helper()
	count := func() (n int) {
		for _, file := range slices.Compact(slices.Clone(s.logs)) {
			log, _ := os.ReadFile(file) // it may not have been created yet
			n += bytes.Count(log, []byte(text))
		}
		return n
	}
	target := count() + times
	s.launch()
	await(s.t, waitTimeout, s.node()+" logs "+text, func() error { return unless(count() >= target, "%s", s.lastWords()) })
}

func (c *cluster) flushBlock(among ...*site) {
	c.t.Helper()
	await(c.t, waitTimeout, "a block is flushed", func() error {
		conn := c.owner(clusterImage, among...).dial(clusterImage)
		defer hangUp(conn)
		return conn.WriteAt(c.t.Context(), flushedBlock(), flushedAt, true)
	})
	among[0].noteWrite(clusterImage, flushedAt, flushedBlock())
}

func (s *site) hasBlock(export string) bool {
	s.t.Helper()
	conn, read := s.dial(export), make([]byte, len(flushedBlock()))
	defer hangUp(conn)
	if err := conn.ReadAt(s.t.Context(), read, flushedAt); err != nil {
		s.t.Fatal(err)
	}
	return bytes.Equal(read, flushedBlock())
}

// demandBlock waits until the site is whole, and reads the block at each node, also after the loss of one.
func (c *cluster) demandBlock(then *site) {
	c.t.Helper()
	c.awaitWhole(clusterDirectory)
	for _, n := range c.nodes {
		if !n.hasBlock(clusterImage) {
			c.t.Errorf("%s lacks the flushed block", n.node())
		}
	}
	then.awaitNoAttention()
	then.kill()
	c.flushBlock(c.but(then)...)
}

// loseMajority flushes a block at n1 and n2 while n3 is down, and kills both. It returns what gives n1 a copy of its
// folder from before that, which n3 knows to be older only if seen is set.
func loseMajority(t *testing.T, seen bool) (c *cluster, restore func()) {
	t.Helper()
	sitetest.Long(t)
	t.Parallel()
	c, _ = threeMasters(t)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	c.awaitWhole(clusterDirectory)
	n1.terminate()
	restore = n1.backUp(t)
	if seen {
		c.start(n1)
		c.awaitWhole(clusterDirectory)
		n3.awaitSeen(n1)
	}
	n3.terminate()
	if !seen {
		c.start(n1)
		n2.awaitSeen(n1)
	}
	c.flushBlock(n1, n2)
	await(t, waitTimeout, "n2 has applied the block", func() error { return unless(n2.hasBlock(clusterImage), "not yet") })
	n2.kill()
	n1.kill()
	return c, restore
}

func TestOlderFolderElectsNoLeader(t *testing.T) {
	for name, seen := range map[string]bool{"known to its host": false, "known to another node": true} {
		t.Run(name, func(t *testing.T) {
			c, restore := loseMajority(t, seen)
			n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
			if restore(); seen {
				n1.removeStampFile()
			}
			n3.launch()
			n1.launchUntil(notVoting, 1)
			c.start(n2)
			n1.awaitReady(t)
			c.demandBlock(n2)
		})
	}
}

func TestEmptyDiskElectsNoLeader(t *testing.T) {
	c, _ := loseMajority(t, false)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	n1.emptyData(t)
	n3.launch()
	n1.launchUntil("waiting for the site", 2) // the line is repeated after 15 s, which is time for several elections
	c.start(n2)
	n1.awaitReady(t)
	c.demandBlock(n2)
}

// Nothing shows that n1 is older, so the site continues without the block. n2 keeps it, and is repaired.
func TestUnnoticedOlderFolderIsReported(t *testing.T) {
	c, restore := loseMajority(t, false)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	restore()
	n1.removeStampFile()
	c.start(n1, n3)
	if c.owner(clusterImage, n1, n3).hasBlock(clusterImage) {
		t.Fatal("the block was not lost")
	}
	c.start(n2)
	c.awaitWhole(clusterDirectory)
	var export string
	await(t, waitTimeout, "status names a conflict image and the store", func() error {
		status := n3.must("status", "--all")
		export = regexp.MustCompile(clusterImage + `\.conflict-[0-9.]+`).FindString(status)
		return unless(export != "" && contains(status, "store-diverged"), "%s", status)
	})
	t.Log(n3.must("status", "--all"))
	if _, err := try[any](n3, "status", "--check"); err == nil {
		t.Error("the check passes")
	}
	if !n2.hasBlock(export) {
		t.Errorf("%s lacks the block", export)
	}
	n3.must("image", "remove", export)
	if status := n3.must("status", "--all"); contains(status, export) {
		t.Error(status)
	}
	n1.kill()
	c.flushBlock(n2, n3)
}

func TestNodesAreRestoredTogether(t *testing.T) {
	for name, count := range map[string]int{"all": 3, "two": 2} {
		t.Run(name, func(t *testing.T) {
			sitetest.Long(t)
			t.Parallel()
			c, _ := threeMasters(t)
			stop := func() {
				c.awaitWhole(clusterDirectory)
				for _, n := range c.nodes {
					n.kill()
				}
			}
			if count == len(c.nodes) {
				c.flushBlock(c.nodes...)
			}
			stop()
			var restores []func()
			for _, n := range c.nodes[:count] {
				restores = append(restores, n.backUp(t))
			}
			c.start(c.nodes...)
			c.flushBlock(c.nodes...) // of two that are restored, only the third keeps it
			c.nodes[2].awaitSeen(c.nodes[:2]...)
			stop()
			for _, restore := range restores {
				restore()
			}
			c.start(c.nodes...)
			c.demandBlock(c.nodes[2])
		})
	}
}
