package policy_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy"
)

// startNode runs a policy and holders whose copies are sound at once.
func (w *world) startNode(name string) (stop func()) {
	node := w.node
	node.Name = name
	p := policy.New(policy.Deps{Bus: w.connect(), Node: node, Log: w.log, Timeouts: sitetest.Timeouts(w.t, policy.DefaultTimeouts())})
	stopPolicy := w.run("policy", p.Run)
	w.ready("policy", p.Ready())
	h := newFakeHolder()
	h.set(func(r *events.AcquireRequested) error {
		client := w.node.Site.Name + "." + name
		_, err := w.bus.Publish(context.Background(), events.StreamPositions, &events.PositionCommitted{
			Directory: r.Directory, Client: client, State: events.ClientConnected, Mark: events.Mark{Position: events.At(1, 1)},
		})
		if err == nil {
			_, err = w.bus.Publish(context.Background(), events.StreamPositions, &events.CopyReported{
				Directory: r.Directory, Client: client, Node: name, Condition: events.CopySound, Epoch: r.Epoch,
			})
		}
		return err
	}, nil)
	stopHolders := w.both(name, "inc-"+name, h)
	return func() { stopPolicy(); stopHolders() }
}

// clusters starts three nodes, and directories with a master at each.
func clusters(t *testing.T, directories int) (*world, map[string]func()) {
	w := newWorld(t, "east")
	w.startNotifier()
	stops := map[string]func(){}
	for _, node := range []string{"n1", "n2", "n3"} {
		stops[node] = w.startNode(node)
	}
	w.eventually("all are known", func() bool { return len(call[api.Site](w, api.SiteInfo, api.Nothing{}).Instances) == 6 })
	call[api.Pool](w, api.PoolCreate, api.Pool{Pool: "vms"})
	for i := range directories {
		id := events.DirectoryID(fmt.Sprint("d", i))
		w.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: id, Pool: "vms", Path: "/" + string(id)})
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 3})
	}
	w.awaitAll("all have their copies", func(d api.Directory) bool { return d.Cluster.Whole() })
	return w, stops
}

func (w *world) awaitAll(what string, holds func(api.Directory) bool) {
	w.t.Helper()
	w.eventually(what, func() bool {
		all, err := rpc.CallParts[[]api.Directory](w.t.Context(), w.bus.Conn(), api.DirectoryList, api.PoolFilter{})
		return err == nil && !slices.ContainsFunc(all, func(d api.Directory) bool { return !holds(d) })
	})
}

func (w *world) awaitTurn(what events.Lifecycle) {
	w.t.Helper()
	w.eventually(string(what)+" is noted", func() bool {
		return slices.ContainsFunc(w.facts(events.StreamLifecycle), func(f events.Fact) bool { return f.(*events.LifecycleNoted).What == what })
	})
}

func TestACopysLife(t *testing.T) {
	t.Parallel()
	w, stops := clusters(t, 1)
	name, two := dir("vms", "/d0"), 2
	w.refused(fault.Usage, api.ClusterSet, api.ClusterSettings{DirectoryName: name, Slaves: &two}, "the site has 3")
	w.refused(fault.Busy, api.NodeRetire, api.Retirement{Node: "n1"}, "vms/d0", "--force")
	stop, err := rpc.Serve(t.Context(), w.bus.Conn(), w.log, rpc.On(api.SeatSubject(events.SeatID{Directory: "d0", Node: "n3"}, api.DirectoryStatus),
		func(context.Context, api.Nothing) (api.Status, error) {
			return api.Status{Applied: events.Mark{Position: events.At(1, 9)}}, nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if c := call[api.Cluster](w, api.ClusterStatus, name); c.Outcome != events.OutcomeWait || c.Nodes[2].Position != events.At(1, 9) {
		t.Errorf("where only one answers: %+v", c)
	}

	stops["n1"]()
	w.awaitAll("another has taken over", func(d api.Directory) bool { return d.State == "mapped" && d.Node == "n2" })
	w.awaitTurn(events.TakenOver)
	if n := w.count(events.StreamDirectories, "quorum_changed"); n > 0 {
		t.Errorf("the quorum has changed %d times", n)
	}
	report := &events.CopyReported{Directory: "d0", Client: "east.n3", Node: "n3", Condition: events.CopyFaulty, Error: "full", At: 1}
	w.publish(events.StreamPositions, report)
	w.awaitTurn(events.CopyFailed)
	w.awaitTurn(events.QuorumLost)
	report.Condition, report.At = events.CopySound, 2
	w.publish(events.StreamPositions, report)
	w.awaitTurn(events.CopyMended)
	w.awaitTurn(events.QuorumRestored)

	if reply := call[api.ClusterSetReply](w, api.ClusterSet, api.ClusterSettings{DirectoryName: name, Masters: &two}); len(reply.Warnings) != 2 {
		t.Errorf("two masters, one server: %q", reply.Warnings)
	}
	w.eventually("n1 has nothing left", func() bool { return call[api.Retiring](w, api.NodeRetire, api.Retirement{Node: "n1"}).Directories == 0 })
}

// Three policies store each step of a take-over once.
func TestManyAreTakenOver(t *testing.T) {
	sitetest.Long(t)
	const directories = 999
	w, stops := clusters(t, directories)
	before, began := len(w.facts(events.StreamDirectories)), time.Now()
	stops["n1"]()
	w.awaitAll("all are taken over", func(d api.Directory) bool { return d.State == "mapped" && d.Node != "n1" })
	t.Logf("taken over in %s", time.Since(began))
	w.eventually("the copies are fenced", func() bool { return w.count(events.StreamDirectories, "copy_fenced") == directories*2/3 })
	t.Logf("fenced in %s", time.Since(began))
	if n := len(w.facts(events.StreamDirectories)) - before; n != directories+directories/3 {
		t.Errorf("%d facts, want a fence for each seat and a mapping for each owner", n)
	}
}
