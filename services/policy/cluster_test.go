package policy_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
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
		follower := w.node.Site.Name + "." + name
		_, err := w.bus.Publish(context.Background(), events.StreamPositions, &events.PositionCommitted{
			Directory: r.Directory, Client: follower, State: events.ClientConnected, Mark: events.Mark{Position: events.At(1, 1)},
		})
		if err == nil {
			_, err = w.bus.Publish(context.Background(), events.StreamPositions, &events.CopyReported{
				Directory: r.Directory, Client: follower, Node: name, Condition: events.CopySound, Epoch: r.Epoch,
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
	w.eventually("all are known", func() bool { return len(call(w, api.SiteInfo, api.Nothing{}).Instances) == 6 })
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	for i := range directories {
		id := events.DirectoryID(fmt.Sprint("d", i))
		w.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: id, Pool: "vms", Path: "/" + string(id)})
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 3})
	}
	w.awaitAll("all have their copies", func(d api.Directory) bool { return d.Cluster.Healthy() })
	return w, stops
}

func (w *world) awaitAll(what string, holds func(api.Directory) bool) {
	w.t.Helper()
	w.eventually(what, func() bool {
		all, err := api.DirectoryList.Call(w.t.Context(), api.ToSite(w.bus.Conn()), api.PoolFilter{})
		return err == nil && !slices.ContainsFunc(all, func(d api.Directory) bool { return !holds(d) })
	})
}

func (w *world) awaitTurn(what events.Lifecycle) {
	w.t.Helper()
	w.eventually(string(what)+" is noted", func() bool {
		return slices.ContainsFunc(w.facts(events.StreamLifecycle), func(f events.Fact) bool { return f.(*events.LifecycleNoted).What == what })
	})
}

func TestCopyLifecycle(t *testing.T) {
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
	if c := call(w, api.ClusterStatus, name); c.Outcome != events.OutcomeWait || c.Nodes[2].Position != events.At(1, 9) {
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

	if reply := call(w, api.ClusterSet, api.ClusterSettings{DirectoryName: name, Masters: &two}); len(reply.Warnings) != 2 {
		t.Errorf("two masters, one server: %q", reply.Warnings)
	}
	w.eventually("n1 has nothing left", func() bool { return call(w, api.NodeRetire, api.Retirement{Node: "n1"}).Directories == 0 })
}

// Three policies store each step of a take-over once.
func TestManyAreTakenOver(t *testing.T) {
	tier.Long(t)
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

func TestARemovalDoesNotStrandSoftWrites(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "east")
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	add := func(id events.DirectoryID, fact events.Fact, softMaster string) api.Removal {
		w.publish(events.StreamDirectories, fact)
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 1, SoftMaster: softMaster})
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 1})
		return api.Removal{DirectoryName: dir("vms", "/"+string(id))}
	}
	primary := add("p", &events.DirectoryCreated{Directory: "p", Pool: "vms", Path: "/p"}, "node-1")
	replica := add("r", &events.DirectoryTracked{Directory: "r", Pool: "vms", Path: "/r"}, "node-1")
	away := add("a", &events.DirectoryCreated{Directory: "a", Pool: "vms", Path: "/a"}, "stopped")
	w.refused(fault.Busy, api.DirectoryRemove, away, "node stopped", "does not answer", "--abandon-undelivered")
	w.refused(fault.Busy, api.DirectoryRemove, primary, "node node-1", "does not answer")
	w.refused(fault.Busy, api.NodeRetire, api.Retirement{Node: "node-1"}, "not delivered")

	var delivered, unlisted atomic.Bool
	stop, err := rpc.Serve(t.Context(), w.bus.Conn(), w.log,
		api.ImageList.Handle("*", func(context.Context, api.Nothing) ([]api.Image, error) { return nil, nil }),
		api.HostReport.At("node-1", events.ServiceReplayer).Handle(func(context.Context, api.ReportRequest) (api.Report, error) {
			logs := []api.SoftLog{{Directory: "r", Node: "node-1", Unknown: true}, {Directory: "p", Node: "node-1", Writes: 1}}
			if delivered.Load() {
				logs = logs[:1]
			}
			if unlisted.Load() {
				logs = []api.SoftLog{{Node: "node-1", Unknown: true}}
			}
			return api.Report{SoftLogs: logs}, nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	w.refused(fault.Busy, api.DirectoryRemove, primary, "cluster status vms/p", "--abandon-undelivered")
	w.refused(fault.Busy, api.MirrorRemove, replica.DirectoryName, "promote")
	w.refused(fault.Busy, api.NodeRetire, api.Retirement{Node: "node-1"}, "not delivered")

	delivered.Store(true)
	unlisted.Store(true)
	w.refused(fault.Busy, api.DirectoryRemove, primary, "--abandon-undelivered")
	unlisted.Store(false)
	away.AbandonUndelivered, replica.AbandonUndelivered = true, true
	call(w, api.DirectoryRemove, primary)
	call(w, api.DirectoryRemove, away)
	call(w, api.MirrorRemove, replica)
}

// With the real streams, notifier and agents: a copy that hangs delays neither another copy nor the
// owner's change of role, and its fence ends no other seat.
func TestSeatsGoTheirOwnWays(t *testing.T) {
	t.Parallel()
	w, owner := startAll(t, "east")
	name := dir("vms", "/db")
	w.mirroredPool(name.Pool)
	call(w, api.DirectoryCreate, name)
	d := w.awaitState(name, "mapped", events.Master)

	hanging, sound, goOn := newFakeHolder(), newFakeHolder(), make(chan struct{})
	hanging.set(func(*events.AcquireRequested) error {
		select {
		case <-goOn:
		case <-t.Context().Done():
		}
		return nil
	}, nil)
	stop := w.startAgent("node-2", "inc-2", events.ServiceReplayer, hanging)
	w.startAgent("node-3", "inc-3", events.ServiceReplayer, sound)
	w.publish(events.StreamDirectories, &events.CopyMapped{Directory: d.ID, Pool: name.Pool, Node: "node-2", Role: events.Slave, Epoch: 2})
	w.eventually("the first copy is asked", func() bool { return len(hanging.log()) == 1 })
	w.publish(events.StreamDirectories, &events.CopyMapped{Directory: d.ID, Pool: name.Pool, Node: "node-3", Role: events.Slave, Epoch: 3})
	w.eventually("the second copy is asked", func() bool { return len(sound.log()) == 1 })
	w.publish(events.StreamDirectories, &events.DemotionRequested{Directory: d.ID, Pool: name.Pool})
	w.awaitState(name, "mapped", events.Slave)

	close(goOn)
	stop()
	again := newFakeHolder()
	w.startAgent("node-2", "inc-4", events.ServiceReplayer, again)
	w.eventually("the copy is held again", func() bool { return len(again.log()) == 1 })
	if copies, owners := w.count(events.StreamDirectories, "copy_fenced"), w.count(events.StreamDirectories, "directory_fenced"); copies != 1 || owners != 0 {
		t.Errorf("%d fences of copies, %d of the owner", copies, owners)
	}
	if len(sound.log()) != 1 || len(owner.log()) != 3 {
		t.Errorf("the other copy was asked %q, the owner %q", sound.log(), owner.log())
	}
}
