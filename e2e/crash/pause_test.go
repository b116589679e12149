//go:build medium || long

package crash_test

import (
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// incarnations returns those of a node's replayer that INSTANCES has, oldest first.
func incarnations(n *harness.Nodes, node string) (added []string) {
	n.T.Helper()
	for line := range strings.Lines(n.Must("events", "--stream", events.StreamInstances)) {
		if e := harness.DecodeLine(n.T, line); e.Kind == "instance_added" && e.Event["node"] == node {
			incarnation, _ := e.Event["incarnation"].(string)
			added = append(added, incarnation)
		}
	}
	return added
}

// TestPausedNode stops the node that follows a directory (SIGSTOP), under writes, for longer
// than the silence that is allowed: the directory is fenced and followed by the other node,
// in a higher epoch. The node goes on (SIGCONT), finds itself fenced, says nothing more of
// it, and rejoins as a new incarnation. It is then the only node left, and follows the
// directory again, to the last byte.
func TestPausedNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east := harness.StartSite(t, "east")
	west := harness.NewNodes(t, "west", "w2", "w3")
	harness.Peers(t, "vms", east, west.Site)
	east.CreateImage("vms/prod/a", "16MiB")
	west.Must("mirror", "add", "vms/prod")
	first := west.AwaitAt("vms/prod", "")
	harness.AwaitLevel(t, east, west.Site, "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w := l.Start(east)
	w.AwaitWrites(100)

	west.Parts[first.Node].Pause()
	second := west.AwaitAt("vms/prod", first.Node)
	if second.Epoch <= first.Epoch {
		t.Errorf("mapped to %+v, and then to %+v", first, second)
	}
	west.AwaitState("vms/prod", "replaying")
	before := incarnations(west, first.Node)
	west.Parts[first.Node].Resume()
	harness.Await(t, harness.WaitTimeout, "the fenced node is back", func() error {
		now := incarnations(west, first.Node)
		return harness.Unless(len(now) > len(before) && now[len(now)-1] != before[0], "%v, and before %v", now, before)
	})
	w.AwaitWrites(100)
	w.End()
	harness.AwaitLevel(t, east, west.Site, "vms/prod")
	second = west.AwaitAt("vms/prod", "") // on a machine that is too busy it was moved once more
	west.Site.Socket = west.SocketOf(second.Node)
	l.DemandComplete(west.Site)
	sitetest.RequireSingleHost(t, west.JetStream().Conn())

	west.Parts[second.Node].Kill()
	third := west.AwaitAt("vms/prod", second.Node)
	if third.Epoch <= second.Epoch {
		t.Errorf("mapped to %+v, and then to %+v", second, third)
	}
	harness.AwaitLevel(t, east, west.Site, "vms/prod")
	west.Site.Socket = west.SocketOf(third.Node)
	l.DemandComplete(west.Site)
	sitetest.RequireSingleHost(t, west.JetStream().Conn())
}
