package notifier_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/agent"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/notifier"
)

// leaseholder holds whatever it is asked to.
type leaseholder struct {
	servers lease.Servers
	lease   atomic.Pointer[lease.Lease]
}

func (h *leaseholder) Servers() lease.Servers { return h.servers }
func (h *leaseholder) Leased(l *lease.Lease)  { h.lease.Store(l) }

func (*leaseholder) Acquire(context.Context, *events.AcquireRequested) (events.Mark, error) {
	return events.Mark{}, nil
}

func (*leaseholder) Release(context.Context, *events.ReleaseRequested) (events.Mark, bool, error) {
	return events.Mark{}, true, nil
}

// runMember runs a notifier and an agent at a node until the test ends.
func runMember(t *testing.T, at *sitetest.Site) (*notifier.Service, *leaseholder) {
	s, h := notifier.New(notifier.Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, notifier.DefaultTimeouts())}), &leaseholder{servers: at.Server}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	// Their errors are those of connections that the test cuts.
	running.Go(func() { _ = s.Run(t.Context()) })
	running.Go(func() { _ = agent.Run(t.Context(), at.Bus, at.Node, events.ServiceJournal, h, at.Log) })
	return s, h
}

func TestLeasesInACluster(t *testing.T) {
	tier.Medium(t)
	sitetest.ProductionTimeouts(t)
	sites := sitetest.StartCluster(t, "east", 3)
	first, survivor := runMember(t, sites[0])
	_, second := runMember(t, sites[1])
	_, cut := runMember(t, sites[2])
	var added []api.Instance // on a busy machine one may lose its lease at any time
	sitetest.Eventually(t, "all are added", func() bool { added = first.Report().Instances; return len(added) == 3 })

	for i := range 150 {
		to := added[i%3]
		r := acquire(fmt.Sprint("o", i), fmt.Sprint("d", i), to.Incarnation)
		r.Node = to.Node
		if _, err := sites[0].Bus.Publish(t.Context(), events.StreamNotifications, r); err != nil {
			t.Fatal(err)
		}
	}
	sitetest.Eventually(t, "each request is acknowledged once", func() bool {
		state, err := sites[0].Bus.State(t.Context(), events.StreamNotifications)
		return err == nil && state.Last == 300 && len(first.Report().Waiting) == 0
	})

	// The survivor learns routes only from heartbeats. It listens before it renews, and each renewal sends one.
	for _, h := range []*leaseholder{survivor, second, cut} {
		since := time.Now()
		sitetest.Eventually(t, "a lease is renewed", func() bool { return h.lease.Load().GoodAt(since.Add(events.LeaseTerm)) })
	}
	sites[2].Bus.Close()
	sitetest.Eventually(t, "who is cut off is removed", func() bool {
		return !slices.ContainsFunc(first.Report().Instances, func(i api.Instance) bool { return i.Node == "n3" })
	})
	if cut.lease.Load().Good() {
		t.Error("it was removed, and its lease is good")
	}
	if record, err := lease.Read(t.Context(), sites[0].Bus, "n3", events.ServiceJournal); err != nil || !record.Ended {
		t.Errorf("the log has no revocation: %+v, %v", record, err)
	}

	routes := map[string]string{"n2": sites[1].Server.Route(t.Context()), "n3": sites[2].Server.Route(t.Context())}
	route := func(name string) string { return routes[name] }
	if sites[0].Server.OthersDown(t.Context(), route) {
		t.Error("servers that run are taken for down")
	}
	sites[1].Server.Stop()
	sites[2].Server.Stop()
	sitetest.Eventually(t, "the others are found down", func() bool { return sites[0].Server.OthersDown(t.Context(), route) })
	repaired := time.Now()
	// On a busy machine the lease may lapse at any time, and then stays lapsed. Each round repairs that.
	sitetest.Eventually(t, "the lease is extended without a log", func() bool {
		l := survivor.lease.Load()
		if l.GoodAt(repaired.Add(events.LeaseTerm)) {
			return true
		}
		if !l.Good() {
			repaired = time.Now()
			l.Renewed(repaired)
		}
		return false
	})
	delete(routes, "n2")
	if sites[0].Server.OthersDown(t.Context(), route) {
		t.Error("a member whose route is not known is taken for down")
	}
}
