//go:build long

package integrity_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/quorum"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// TestSoftMaster writes at an isolated node. The writes without a conflict reach the owner; the rest are saved.
func TestSoftMaster(t *testing.T) {
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const first, second = 0, 4 << 20 // objects
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	soft, third := c.But(owner)[0], c.But(owner)[1]
	owner.MustUnless("a node has not joined", "cluster", "set", harness.ClusterDirectory, "--soft-master", soft.Node(), "--wait")
	session := soft.Dial(harness.ClusterImage)
	defer harness.HangUp(session)

	owner.Kill()
	third.Kill()
	writeText(t, session, first, "without a quorum")
	writeText(t, session, first, "WITH")
	demandText(t, session, first, "WITHout a quorum")
	status := harness.Query[api.Cluster](soft, "cluster", "status", harness.ClusterDirectory)
	if status.SoftFocus != soft.Node() || !slices.Equal(status.Flags, []quorum.Flag{quorum.WriteSoft, quorum.ReadSoft}) ||
		len(status.SoftLogs) != 1 || status.SoftLogs[0].Writes != 2 {
		t.Errorf("alone: %+v", status)
	}
	harness.Await(t, harness.WaitTimeout, "status tells of the writes", func() error {
		all, err := harness.Try[struct{ Attention []overview.Attention }](soft, "status")
		return harness.Unless(slices.ContainsFunc(all.Attention, func(a overview.Attention) bool {
			return a.What == harness.ClusterDirectory && strings.Contains(a.Message.String(), "cannot deliver")
		}), "%+v, %v", all, err)
	})
	c.Start(owner, third)
	awaitDelivered(soft, 0)
	demandTextAt(owner, harness.ClusterImage, first, "WITHout a quorum")

	owner.Terminate()
	writeText(t, session, first, "soft")
	writeText(t, session, second, "apart")
	soft.Kill()
	c.Start(owner)
	hard := c.Owner(harness.ClusterImage, owner).Dial(harness.ClusterImage)
	writeText(t, hard, first, "hard")
	if err := hard.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.Start(soft)
	awaitDelivered(soft, 1)
	reconnected := soft.Dial(harness.ClusterImage)
	harness.DemandEIO(t, reconnected)
	harness.HangUp(reconnected)
	soft.Kill()
	c.Start(soft)
	awaitDelivered(soft, 0)
	reconnected = soft.Dial(harness.ClusterImage)
	defer harness.HangUp(reconnected)
	harness.DemandEIO(t, reconnected)
	owner.Must("client", "clear", harness.ClusterImage)
	harness.Await(t, harness.WaitTimeout, "the clear reaches the soft master", func() error {
		conn := soft.Dial(harness.ClusterImage)
		defer harness.HangUp(conn)
		return conn.Flush(t.Context())
	})
	harness.DemandEIO(t, reconnected)
	for _, node := range []*harness.Site{owner, soft} {
		demandTextAt(node, harness.ClusterImage, first, "hardout a quorum")
		demandTextAt(node, harness.ClusterImage, second, "apart")
	}
	images := harness.Query[[]api.Image](owner, "image", "list", harness.ClusterDirectory)
	kept := slices.IndexFunc(images, func(i api.Image) bool { return strings.HasPrefix(i.Name, harness.ClusterImage+".conflict-") })
	if kept < 0 {
		t.Fatalf("no conflict image among %+v", images)
	}
	demandTextAt(owner, images[kept].Name, first, "soft")
	harness.Await(t, harness.WaitTimeout, "status names the refused writes, although the soft master was restarted", func() error {
		status := owner.Must("status", "--all")
		return harness.Unless(harness.Contains(status, "refused writes of the soft master at "+soft.Node()), "%s", status)
	})
	owner.Must("image", "remove", images[kept].Name)
	if status := owner.Must("status", "--all"); harness.Contains(status, "refused writes") {
		t.Error(status)
	}
}

// A soft master reads through its log, not through an export of its copy.
func TestSoftMasterRepairsWhatItReads(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const text = "this is stored in one place"
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	soft := c.But(owner)[0]
	owner.Put(harness.ClusterImage, 0, []byte(text))
	owner.MustUnless("a node has not joined", "cluster", "set", harness.ClusterDirectory, "--soft-master", soft.Node(), "--wait")
	session := soft.Dial(harness.ClusterImage)
	defer harness.HangUp(session)
	demandText(t, session, 0, text)
	soft.SpoilStored([]byte(text))
	demandText(t, session, 0, text)
}

func awaitDelivered(soft *harness.Site, refused uint64) {
	soft.T.Helper()
	harness.Await(soft.T, harness.WaitTimeout, "the soft master has delivered", func() error {
		status, err := harness.Try[api.Cluster](soft, "cluster", "status", harness.ClusterDirectory)
		return harness.Unless(err == nil && status.Healthy() && len(status.SoftLogs) == 1 && !status.SoftLogs[0].Unknown &&
			status.SoftLogs[0].Writes == 0 && status.SoftLogs[0].Refused == refused && status.SoftLogs[0].Error == "", "%+v, %v", status, err)
	})
}

func writeText(t testing.TB, conn *nbdclient.Conn, offset uint64, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	if err := conn.WriteAt(ctx, []byte(text), offset, true); err != nil {
		t.Fatalf("write %q: %v", text, err)
	}
}

func demandText(t testing.TB, conn *nbdclient.Conn, offset uint64, want string) {
	t.Helper()
	got := make([]byte, len(want))
	harness.Await(t, harness.WaitTimeout, "it reads "+want, func() error {
		err := conn.ReadAt(t.Context(), got, offset)
		return harness.Unless(err == nil && string(got) == want, "%q, %v", got, err)
	})
}

func demandTextAt(node *harness.Site, image string, offset uint64, want string) {
	node.T.Helper()
	conn := node.Dial(image)
	demandText(node.T, conn, offset, want)
	if err := conn.Close(node.T.Context()); err != nil {
		node.T.Error(err)
	}
}
