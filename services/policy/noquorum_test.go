package policy_test

import (
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/policy"
)

func TestRequestsWhileTheLogHasNoQuorum(t *testing.T) {
	tier.Medium(t)
	t.Parallel() // it waits, and does little
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.Quorum, to.Settle = time.Second, 100*time.Millisecond })
	sites := sitetest.StartCluster(t, "east", 3)
	w, db := &world{t: t, bus: sites[0].Bus}, dir("vms", "/db")
	p := policy.New(policy.Deps{Bus: w.bus, Node: sites[0].Node, Log: sites[0].Log, Timeouts: sitetest.Timeouts(t, policy.DefaultTimeouts())})
	w.run("policy", p.Run)
	w.ready("policy", p.Ready())
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	if d := call(w, api.DirectoryCreate, db); d.NoQuorum || call(w, api.SiteInfo, api.Nothing{}).NoQuorum {
		t.Error("a site of which all servers run has no quorum")
	}

	sites[1].Server.Stop()
	sites[2].Server.Stop()
	var refusals sync.WaitGroup
	defer refusals.Wait()
	refusals.Go(func() { w.refused(fault.NoQuorum, api.PoolCreate, api.Pool{Pool: "more"}, "a majority") })
	w.eventually("the site says that it has no quorum", func() bool { return call(w, api.SiteInfo, api.Nothing{}).NoQuorum })
	refusals.Go(func() { w.refused(fault.NoQuorum, api.DirectoryRemove, api.Removal{DirectoryName: db}, "a majority") })
	refusals.Go(func() { w.refused(fault.NoQuorum, api.SharedResolve.At("vms"), db) })

	if all := call(w, api.DirectoryList, api.PoolFilter{}); len(all) != 1 || !all[0].NoQuorum || !w.state(db).NoQuorum {
		t.Errorf("the directories are %+v", all)
	}
	if c := call(w, api.ClusterStatus, db); c.Outcome != events.OutcomeNoQuorum {
		t.Errorf("the cluster is %+v", c)
	}
	w.refused(fault.NotFound, api.DirectoryResolve, dir("vms", "/other"), "as far as this node knows")
}
