//go:build long

package e2e_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/quorum"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// TestSoftMaster writes at an isolated node. The writes without a conflict reach the owner; the rest are saved.
func TestSoftMaster(t *testing.T) {
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const first, second = 0, 4 << 20 // objects
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	owner := c.owner(clusterImage, c.nodes...)
	soft, third := c.but(owner)[0], c.but(owner)[1]
	owner.mustUnless("a node has not joined", "cluster", "set", clusterDirectory, "--soft-master", soft.node(), "--wait")
	session := soft.dial(clusterImage)
	defer hangUp(session)

	owner.kill()
	third.kill()
	writeText(t, session, first, "without a quorum")
	writeText(t, session, first, "WITH")
	demandText(t, session, first, "WITHout a quorum")
	status := query[api.Cluster](soft, "cluster", "status", clusterDirectory)
	if status.SoftFocus != soft.node() || !slices.Equal(status.Flags, []quorum.Flag{quorum.WriteSoft, quorum.ReadSoft}) ||
		len(status.SoftLogs) != 1 || status.SoftLogs[0].Writes != 2 {
		t.Errorf("alone: %+v", status)
	}
	await(t, waitTimeout, "status tells of the writes", func() error {
		all, err := try[struct{ Attention []overview.Attention }](soft, "status")
		return unless(slices.ContainsFunc(all.Attention, func(a overview.Attention) bool {
			return a.What == clusterDirectory && strings.Contains(a.Message, "cannot deliver")
		}), "%+v, %v", all, err)
	})
	c.start(owner, third)
	awaitDelivered(soft, 0)
	demandTextAt(owner, clusterImage, first, "WITHout a quorum")

	owner.terminate()
	writeText(t, session, first, "soft")
	writeText(t, session, second, "apart")
	soft.kill()
	c.start(owner)
	hard := c.owner(clusterImage, owner).dial(clusterImage)
	writeText(t, hard, first, "hard")
	if err := hard.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.start(soft)
	awaitDelivered(soft, 1)
	reconnected := soft.dial(clusterImage)
	demandEIO(t, reconnected)
	hangUp(reconnected)
	soft.kill()
	c.start(soft)
	awaitDelivered(soft, 0)
	reconnected = soft.dial(clusterImage)
	defer hangUp(reconnected)
	demandEIO(t, reconnected)
	owner.must("client", "clear", clusterImage)
	await(t, waitTimeout, "the clear reaches the soft master", func() error {
		conn := soft.dial(clusterImage)
		defer hangUp(conn)
		return conn.Flush(t.Context())
	})
	demandEIO(t, reconnected)
	for _, node := range []*site{owner, soft} {
		demandTextAt(node, clusterImage, first, "hardout a quorum")
		demandTextAt(node, clusterImage, second, "apart")
	}
	images := query[[]api.Image](owner, "image", "list", clusterDirectory)
	kept := slices.IndexFunc(images, func(i api.Image) bool { return strings.HasPrefix(i.Name, clusterImage+".conflict-") })
	if kept < 0 {
		t.Fatalf("no conflict image among %+v", images)
	}
	demandTextAt(owner, images[kept].Name, first, "soft")
	await(t, waitTimeout, "status names the refused writes, although the soft master was restarted", func() error {
		status := owner.must("status", "--all")
		return unless(contains(status, "refused writes of the soft master at "+soft.node()), "%s", status)
	})
	owner.must("image", "remove", images[kept].Name)
	if status := owner.must("status", "--all"); contains(status, "refused writes") {
		t.Error(status)
	}
}

// A soft master reads through its log, not through an export of its copy.
func TestSoftMasterRepairsWhatItReads(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const text = "this is stored in one place"
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	owner := c.owner(clusterImage, c.nodes...)
	soft := c.but(owner)[0]
	owner.put(clusterImage, 0, []byte(text))
	owner.mustUnless("a node has not joined", "cluster", "set", clusterDirectory, "--soft-master", soft.node(), "--wait")
	session := soft.dial(clusterImage)
	defer hangUp(session)
	demandText(t, session, 0, text)
	soft.spoilStored([]byte(text))
	demandText(t, session, 0, text)
}

func awaitDelivered(soft *site, refused uint64) {
	soft.t.Helper()
	await(soft.t, waitTimeout, "the soft master has delivered", func() error {
		status, err := try[api.Cluster](soft, "cluster", "status", clusterDirectory)
		return unless(err == nil && status.Healthy() && len(status.SoftLogs) == 1 && !status.SoftLogs[0].Unknown &&
			status.SoftLogs[0].Writes == 0 && status.SoftLogs[0].Refused == refused && status.SoftLogs[0].Error == "", "%+v, %v", status, err)
	})
}

func writeText(t testing.TB, conn *nbdclient.Conn, offset uint64, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := conn.WriteAt(ctx, []byte(text), offset, true); err != nil {
		t.Fatalf("write %q: %v", text, err)
	}
}

func demandText(t testing.TB, conn *nbdclient.Conn, offset uint64, want string) {
	t.Helper()
	got := make([]byte, len(want))
	await(t, waitTimeout, "it reads "+want, func() error {
		err := conn.ReadAt(t.Context(), got, offset)
		return unless(err == nil && string(got) == want, "%q, %v", got, err)
	})
}

func demandTextAt(node *site, image string, offset uint64, want string) {
	node.t.Helper()
	conn := node.dial(image)
	demandText(node.t, conn, offset, want)
	if err := conn.Close(node.t.Context()); err != nil {
		node.t.Error(err)
	}
}
