package e2e_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// The tests of this file let one block of an image rot at one copy, from which others then copy it.
const (
	copiedDirectory = "vms/db"
	copiedImage     = copiedDirectory + "/disk"
	copiedBytes     = 1 << 20
	copiedBlock     = 5
)

func copiedContent() []byte { return incompressible(copiedBytes) }

// startWithContent starts a cluster, and fills an image that three masters have. If mastersFirst is set, the content
// reaches them through the journal, and otherwise by a first sync.
func (c *cluster) startWithContent(binary string, mastersFirst bool) {
	for _, n := range c.nodes {
		n.binary = binary
	}
	c.start(c.nodes...)
	c.nodes[0].createImage(copiedImage, "1MiB")
	if mastersFirst {
		c.keepThrice(copiedDirectory)
	}
	c.owner(copiedImage, c.nodes...).put(copiedImage, 0, copiedContent())
	c.keepThrice(copiedDirectory)
	c.awaitWhole(copiedDirectory)
}

// rotStored damages the block in the files of a node, as soon as they have it.
func (s *site) rotStored() {
	s.t.Helper()
	c := &rotCopy{s, filepath.Join(s.data(), "replicas", string(s.directoryID(copiedDirectory)), "layers")}
	var layers []rotLayer
	await(s.t, waitTimeout, s.node()+" stores the block", func() error {
		layers = c.layers(func(l rotLayer) bool { return bytes.Equal(l.data(copiedBlock), blockOf(copiedContent(), copiedBlock)) })
		return unless(len(layers) == 1, "%d layers have it", len(layers))
	})
	layers[0].setData(copiedBlock, bytes.Repeat([]byte("rot!"), store.BlockSize/4))
}

// restartWith restarts a node with another program.
func (c *cluster) restartWith(binary string, node *site) {
	node.terminate()
	node.binary = binary
	c.start(node)
	c.awaitWhole(copiedDirectory)
}

// upgradedCluster has content that 0.2.0 has written. That has no checksums until it is scrubbed, so to rot now is the same
// as to have rotted before the upgrade.
func upgradedCluster(t *testing.T, mastersFirst bool, flags ...string) (c *cluster, owner *site) {
	c = newCluster(t, "east")
	c.startWithContent(secondRelease.program(t), mastersFirst)
	for _, n := range c.nodes {
		n.flags = append(n.flags, flags...)
		c.restartWith(tidemark, n)
	}
	return c, c.owner(copiedImage, c.nodes...)
}

func (s *site) hasRightContent(image string) bool {
	return bytes.Equal(s.readAll(image), copiedContent())
}

func demandRightContent(t *testing.T, image string, nodes ...*site) {
	t.Helper()
	for _, n := range nodes {
		if !n.hasRightContent(image) {
			t.Errorf("%s is wrong at %s", image, n.node())
		}
	}
}

func TestRefilledCopyCastsNoSecondVote(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for name, refill := range map[string]func(*testing.T) string{
		"0.2.0": secondRelease.program, "0.3.0": thirdRelease.program, "current": func(*testing.T) string { return tidemark },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, rotten := upgradedCluster(t, name != "0.3.0")
			rotten.rotStored()
			refilled, right := c.but(rotten)[0], c.but(rotten)[1]
			folder := filepath.Join(refilled.data(), "replicas", string(refilled.directoryID(copiedDirectory)))
			refilled.terminate()
			if name != "0.2.0" { // which cannot open the copy anyway
				if err := os.RemoveAll(folder); err != nil {
					t.Fatal(err)
				}
			}
			refilled.binary = refill(t)
			c.start(refilled)
			c.awaitWhole(copiedDirectory)
			rotten.put(copiedImage, 0, blockOf(copiedContent(), 0)) // the object is newer than the refill
			demandDispute := func() {
				t.Helper()
				if r := rotten.run("scrub", copiedDirectory, "--wait"); r.code != 1 || !contains(r.stdout, "disk bytes 20480-24575") {
					t.Error(r)
				}
				if r := rotten.run("status", "--check"); r.code == 0 || !contains(r.stdout, "copies differ") {
					t.Error(r)
				}
				demandRightContent(t, copiedImage, right)
			}
			demandDispute() // the refilled node still runs its release
			c.restartWith(tidemark, refilled)
			demandDispute()
			if t.Failed() {
				return
			}

			rotten.refused(3, "not_found", "scrub", copiedDirectory, "--trust", "n9")
			if r := rotten.run("scrub", copiedDirectory, "--wait", "--trust", refilled.node(), "--range", "disk:0-4095"); r.code != 1 {
				t.Error(r)
			}
			if r := query[api.ScrubResult](rotten, "scrub", copiedDirectory, "--wait", "--trust", right.node()); r.RepairedBlocks != 2 || r.UnprovenBlocks != 0 {
				t.Errorf("%+v", r)
			}
			demandRightContent(t, copiedImage, c.nodes...)
			if status := rotten.must("status", "--all"); contains(status, "copies differ") {
				t.Error(status)
			}
		})
	}
}

// Two masters were filled from the third, and the block has rotted afterwards, at the third or at one of the two.
func TestCopiesThatWereFilledTogetherOutvoteRot(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for i := range 2 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			c, owner := upgradedCluster(t, false)
			c.nodes[i].rotStored()
			owner.scrubFinds(copiedDirectory, 1)
			demandRightContent(t, copiedImage, c.nodes...)
		})
	}
}

// A backup, a clone, a replica and its vault copy the wrong block. The clone and the replica are scrubbed before their source.
func TestRepairReachesAllThatCopiedTheBlock(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const clone, cloned = "vms/clone", "vms/clone/disk"
	c, rotten := upgradedCluster(t, true, newVault(t).flag())
	west := startSite(t, "west")
	rotten.rotStored()
	rotten.must(inVault("init", "--chunk-size", "64KiB")...)
	rotten.backUpToVault(copiedDirectory)
	rotten.must("snap", "create", copiedImage+"@s")
	rotten.must("clone", copiedImage+"@s", cloned)
	c.keepThrice(clone)
	peers(t, "vms", rotten, west)
	west.retain(rotten, copiedDirectory, "1h")
	west.scrubFinds(copiedDirectory, 0)
	rotten.scrubFinds(clone, 0)

	rotten.scrubFinds(copiedDirectory, 1)
	demandRightContent(t, copiedImage, c.nodes...)
	c.restartWith(tidemark, rotten) // another node takes over
	rotten.must(inVault("restore", rotten.backUpToVault(copiedDirectory).ID, "vms/restored", "--wait")...)
	demandRightContent(t, "vms/restored/disk", c.owner("vms/restored/disk", c.nodes...))
	if b := rotten.backUpToVault(copiedDirectory); b.ReadBytes != 0 {
		t.Errorf("a backup without a change has read %d bytes", b.ReadBytes)
	}
	if b := query[api.Backup](rotten, inVault("create", copiedDirectory, "--wait", "--full")...); b.ReadBytes != copiedBytes || b.StoredBytes != 0 {
		t.Errorf("a full backup: %+v", b)
	}

	await(t, waitTimeout, "the replica and the clone follow the repair by themselves", func() error {
		right := west.hasRightContent(copiedImage)
		for _, n := range c.nodes {
			right = right && n.hasRightContent(cloned)
		}
		job, err := try[api.Job](rotten, "job", "info", clone)
		return unless(right, "one of their copies is wrong; the clone's %s has found %+v, %v", job.ID, job.Scrub, err)
	})
	west.awaitRetained(copiedDirectory, "a new vault", hasVault(2))
	west.must("clone", copiedDirectory, "--at", exactlyNow(), "vms/past")
	demandRightContent(t, "vms/past/disk", west)
}

func TestCloneIsRepairedFromTheCopiesOfItsSource(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	c.startWithContent(tidemark, true)
	owner := c.owner(copiedImage, c.nodes...)
	owner.must("snap", "create", copiedImage+"@s")
	owner.rotStored()
	owner.must("clone", copiedImage+"@s", "vms/clone/disk")
	c.keepThrice("vms/clone")
	demandRightContent(t, "vms/clone/disk", c.nodes...)
	owner.scrubFinds("vms/clone", 0)
}

// Such a clone shares the data of its source, but not the checksums.
func TestCloneOfTheSecondReleaseFollowsARepair(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const clone, cloned = "vms/clone", "vms/clone/disk"
	c := newCluster(t, "east")
	c.startWithContent(secondRelease.program(t), true)
	rotten := c.owner(copiedImage, c.nodes...)
	rotten.rotStored()
	rotten.must("mark", copiedDirectory, "m")
	rotten.must("clone", copiedDirectory, "--at", "m", clone)
	c.keepThrice(clone)
	for _, n := range c.nodes {
		c.restartWith(tidemark, n)
		c.awaitWhole(clone)
	}
	rotten.scrubFinds(clone, 0)
	rotten.scrubFinds(copiedDirectory, 1)
	if r := query[api.ScrubResult](rotten, "scrub", clone, "--wait"); r.UnprovenBlocks != 0 {
		t.Errorf("%+v", r)
	}
	demandRightContent(t, cloned, c.nodes...)
	demandRightContent(t, copiedImage, c.nodes...)
}
