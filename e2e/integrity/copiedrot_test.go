//go:build medium || long

package integrity_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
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

func copiedContent() []byte { return harness.Incompressible(copiedBytes) }

// startWithContent starts a cluster, and fills an image that three masters have. If mastersFirst is set, the content
// reaches them through the journal, and otherwise by a first sync.
func startWithContent(c *harness.Cluster, binary string, mastersFirst bool) {
	for _, n := range c.Nodes {
		n.Binary = binary
	}
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(copiedImage, "1MiB")
	if mastersFirst {
		c.KeepThrice(copiedDirectory)
	}
	c.Owner(copiedImage, c.Nodes...).Put(copiedImage, 0, copiedContent())
	c.KeepThrice(copiedDirectory)
	c.AwaitWhole(copiedDirectory)
}

// rotStored damages the block in the files of a node, as soon as they have it.
func rotStored(s *harness.Site) {
	s.T.Helper()
	c := &harness.RotCopy{Site: s, Folder: filepath.Join(s.Data(), "replicas", string(s.DirectoryID(copiedDirectory)), "layers")}
	var layers []harness.RotLayer
	harness.Await(s.T, harness.WaitTimeout, s.Node()+" stores the block", func() error {
		layers = c.Layers(func(l harness.RotLayer) bool {
			return bytes.Equal(l.Data(copiedBlock), blockOf(copiedContent(), copiedBlock))
		})
		return harness.Unless(len(layers) == 1, "%d layers have it", len(layers))
	})
	layers[0].SetData(copiedBlock, bytes.Repeat([]byte("rot!"), store.BlockSize/4))
}

// restartWith restarts a node with another program.
func restartWith(c *harness.Cluster, binary string, node *harness.Site) {
	node.Terminate()
	node.Binary = binary
	c.Start(node)
	c.AwaitWhole(copiedDirectory)
}

// upgradedCluster has content that 0.2.0 has written. That has no checksums until it is scrubbed, so to rot now is the same
// as to have rotted before the upgrade.
func upgradedCluster(t *testing.T, mastersFirst bool, flags ...string) (c *harness.Cluster, owner *harness.Site) {
	c = harness.NewCluster(t, "east")
	startWithContent(c, harness.SecondRelease.Program(t), mastersFirst)
	for _, n := range c.Nodes {
		n.Flags = append(n.Flags, flags...)
		restartWith(c, harness.Program, n)
	}
	return c, c.Owner(copiedImage, c.Nodes...)
}

func hasRightContent(s *harness.Site, image string) bool {
	return bytes.Equal(s.ReadAll(image), copiedContent())
}

func demandRightContent(t *testing.T, image string, nodes ...*harness.Site) {
	t.Helper()
	for _, n := range nodes {
		if !hasRightContent(n, image) {
			t.Errorf("%s is wrong at %s", image, n.Node())
		}
	}
}

func TestRefilledCopyCastsNoSecondVote(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, refill := range map[string]func(*testing.T) string{
		"0.2.0": harness.SecondRelease.Program, "0.3.0": harness.ThirdRelease.Program, "current": func(*testing.T) string { return harness.Program },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, rotten := upgradedCluster(t, name != "0.3.0")
			rotStored(rotten)
			refilled, right := c.But(rotten)[0], c.But(rotten)[1]
			folder := filepath.Join(refilled.Data(), "replicas", string(refilled.DirectoryID(copiedDirectory)))
			refilled.Terminate()
			if name != "0.2.0" { // which cannot open the copy anyway
				if err := os.RemoveAll(folder); err != nil {
					t.Fatal(err)
				}
			}
			refilled.Binary = refill(t)
			c.Start(refilled)
			c.AwaitWhole(copiedDirectory)
			rotten.Put(copiedImage, 0, blockOf(copiedContent(), 0)) // the object is newer than the refill
			demandDispute := func() {
				t.Helper()
				if r := rotten.Run("scrub", copiedDirectory, "--wait"); r.Code != 1 || !harness.Contains(r.Stdout, "disk bytes 20480-24575") {
					t.Error(r)
				}
				if r := rotten.Run("status", "--check"); r.Code == 0 || !harness.Contains(r.Stdout, "copies differ") {
					t.Error(r)
				}
				demandRightContent(t, copiedImage, right)
			}
			demandDispute() // the refilled node still runs its release
			restartWith(c, harness.Program, refilled)
			demandDispute()
			if t.Failed() {
				return
			}

			rotten.Refused(3, "not_found", "scrub", copiedDirectory, "--trust", "n9")
			if r := rotten.Run("scrub", copiedDirectory, "--wait", "--trust", refilled.Node(), "--range", "disk:0-4095"); r.Code != 1 {
				t.Error(r)
			}
			if r := harness.Query[api.ScrubResult](rotten, "scrub", copiedDirectory, "--wait", "--trust", right.Node()); r.RepairedBlocks != 2 || r.UnprovenBlocks != 0 {
				t.Errorf("%+v", r)
			}
			demandRightContent(t, copiedImage, c.Nodes...)
			if status := rotten.Must("status", "--all"); harness.Contains(status, "copies differ") {
				t.Error(status)
			}
		})
	}
}

// Two masters were filled from the third, and the block has rotted afterwards, at the third or at one of the two.
func TestCopiesThatWereFilledTogetherOutvoteRot(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for i := range 2 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			c, owner := upgradedCluster(t, false)
			rotStored(c.Nodes[i])
			owner.ScrubFinds(copiedDirectory, 1)
			demandRightContent(t, copiedImage, c.Nodes...)
		})
	}
}

// A backup, a clone, a replica and its vault copy the wrong block. The clone and the replica are scrubbed before their source.
func TestRepairReachesAllThatCopiedTheBlock(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const clone, cloned = "vms/clone", "vms/clone/disk"
	c, rotten := upgradedCluster(t, true, harness.NewVault(t).Flag())
	west := harness.StartSite(t, "west")
	rotStored(rotten)
	rotten.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	rotten.BackUpToVault(copiedDirectory)
	rotten.Must("snap", "create", copiedImage+"@s")
	rotten.Must("clone", copiedImage+"@s", cloned)
	c.KeepThrice(clone)
	harness.Peers(t, "vms", rotten, west)
	west.Retain(rotten, copiedDirectory, "1h")
	west.ScrubFinds(copiedDirectory, 0)
	rotten.ScrubFinds(clone, 0)

	rotten.ScrubFinds(copiedDirectory, 1)
	demandRightContent(t, copiedImage, c.Nodes...)
	restartWith(c, harness.Program, rotten) // another node takes over
	rotten.Must(harness.InVault("restore", rotten.BackUpToVault(copiedDirectory).ID, "vms/restored", "--wait")...)
	demandRightContent(t, "vms/restored/disk", c.Owner("vms/restored/disk", c.Nodes...))
	if b := rotten.BackUpToVault(copiedDirectory); b.ReadBytes != 0 {
		t.Errorf("a backup without a change has read %d bytes", b.ReadBytes)
	}
	if b := harness.Query[api.Backup](rotten, harness.InVault("create", copiedDirectory, "--wait", "--full")...); b.ReadBytes != copiedBytes || b.StoredBytes != 0 {
		t.Errorf("a full backup: %+v", b)
	}

	harness.Await(t, harness.WaitTimeout, "the replica and the clone follow the repair by themselves", func() error {
		right := hasRightContent(west, copiedImage)
		for _, n := range c.Nodes {
			right = right && hasRightContent(n, cloned)
		}
		job, err := harness.Try[api.Job](rotten, "job", "info", clone)
		return harness.Unless(right, "one of their copies is wrong; the clone's %s has found %+v, %v", job.ID, job.Scrub, err)
	})
	west.AwaitRetained(copiedDirectory, "a new vault", harness.HasVault(2))
	west.Must("clone", copiedDirectory, "--at", harness.ExactlyNow(), "vms/past")
	demandRightContent(t, "vms/past/disk", west)
}

func TestCloneIsRepairedFromTheCopiesOfItsSource(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	startWithContent(c, harness.Program, true)
	owner := c.Owner(copiedImage, c.Nodes...)
	owner.Must("snap", "create", copiedImage+"@s")
	rotStored(owner)
	owner.Must("clone", copiedImage+"@s", "vms/clone/disk")
	c.KeepThrice("vms/clone")
	demandRightContent(t, "vms/clone/disk", c.Nodes...)
	owner.ScrubFinds("vms/clone", 0)
}

// Such a clone shares the data of its source, but not the checksums.
func TestCloneOfTheSecondReleaseFollowsARepair(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const clone, cloned = "vms/clone", "vms/clone/disk"
	c := harness.NewCluster(t, "east")
	startWithContent(c, harness.SecondRelease.Program(t), true)
	rotten := c.Owner(copiedImage, c.Nodes...)
	rotStored(rotten)
	rotten.Must("mark", copiedDirectory, "m")
	rotten.Must("clone", copiedDirectory, "--at", "m", clone)
	c.KeepThrice(clone)
	for _, n := range c.Nodes {
		restartWith(c, harness.Program, n)
		c.AwaitWhole(clone)
	}
	rotten.ScrubFinds(clone, 0)
	rotten.ScrubFinds(copiedDirectory, 1)
	if r := harness.Query[api.ScrubResult](rotten, "scrub", clone, "--wait"); r.UnprovenBlocks != 0 {
		t.Errorf("%+v", r)
	}
	demandRightContent(t, cloned, c.Nodes...)
	demandRightContent(t, copiedImage, c.Nodes...)
}
