//go:build long

package conditions_test

import (
	"encoding/json"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// reportFrom returns the report of a watcher whose host runs the guest web.
func reportFrom(host string) api.GuestReport {
	return api.GuestReport{UUID: "u", Domain: "web", Host: host, Token: host, Epoch: 1, Machine: host, RunningSeconds: 600}
}

// guestReporter returns a function that reports on vms/a, as a watcher does.
func guestReporter(t *testing.T, s *harness.Site) func(api.GuestReport) {
	t.Helper()
	d := newDrillSender(t, s)
	to := api.ToHost(d.nc, harness.DirectoryID(s, "vms/a"))
	return func(r api.GuestReport) { d.must(api.GuestTell.Do(t.Context(), to, r)) }
}

// storeHolder does for vms/a what `guest sync` does.
func storeHolder(s *harness.Site, h api.GuestHolder) {
	s.T.Helper()
	text, err := json.Marshal(h)
	if err != nil {
		s.T.Fatal(err)
	}
	s.Must("image", "meta", "set", "vms/a/"+api.GuestImage, api.KeyGuestHolder, "vms/a: "+string(text))
}

func pairWithAGuest(t *testing.T) (east, west *harness.Site) {
	t.Helper()
	monitorQuickly(t)
	east, west = harness.Pair(t)
	createDrillable(east)
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	return east, west
}

func TestConditionsThatAHypervisorReports(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	const dir = "vms/a"
	s := harness.StartSite(t, "east")
	createDrillable(s)
	o, tell := observe(t, s), guestReporter(t, s)
	allWell := func() { tell(reportFrom("hv1")) }
	trouble := func(name condition.Name) {
		r := reportFrom("hv1")
		r.Troubles = []api.GuestTrouble{{Condition: string(name)}}
		tell(r)
	}
	storeHolder(s, reportFrom("hv1").GuestHolder)
	o.expect(condition.GuestUnwatched, dir)
	o.remedy(condition.GuestUnwatched, dir, byHand("tidemark-guest-watch", allWell))
	trouble(condition.GuestPaused)
	o.expect(condition.GuestPaused, dir)
	o.remedy(condition.GuestPaused, dir, byHand("resumes by itself", allWell))
	trouble(condition.GuestNotResumed)
	o.expect(condition.GuestNotResumed, dir)
	o.remedy(condition.GuestNotResumed, dir, byHand("virsh destroy web", allWell))
	trouble(condition.GuestPausesAgain)
	o.expect(condition.GuestPausesAgain, dir)
	o.remedy(condition.GuestPausesAgain, dir, byHand("error_policy", allWell))
	trouble(condition.GuestUnclaimed)
	o.expect(condition.GuestUnclaimed, dir)
	o.remedy(condition.GuestUnclaimed, dir, byHand("virsh shutdown web", allWell))
	trouble(condition.GuestIOErrors)
	o.expect(condition.GuestIOErrors, dir)
	o.remedy(condition.GuestIOErrors, dir, byHand("file systems", allWell))
	trouble(condition.GuestAwaitsSite)
	o.expect(condition.GuestAwaitsSite, dir)
	o.remedy(condition.GuestAwaitsSite, dir, byHand("starts by itself", allWell))
	trouble(condition.GuestNotStarted)
	o.expect(condition.GuestNotStarted, dir)
	o.remedy(condition.GuestNotStarted, dir, byHand("guest start vms/a", allWell))
	trouble(condition.GuestReloadUnfinished)
	o.expect(condition.GuestReloadUnfinished, dir)
	o.remedy(condition.GuestReloadUnfinished, dir, byHand("guest reload -- web", allWell))
	trouble(condition.GuestLeftOff)
	o.expect(condition.GuestLeftOff, dir)
	o.remedy(condition.GuestLeftOff, dir, byHand("guest start vms/a", allWell))
	trouble(condition.GuestMoveUnfinished)
	o.expect(condition.GuestMoveUnfinished, dir)
	o.remedy(condition.GuestMoveUnfinished, dir, byHand("repeat the live move", allWell))
	trouble(condition.GuestApart)
	o.expect(condition.GuestApart, dir)
	o.remedy(condition.GuestApart, dir, byHand("repeat the live move", allWell))
	trouble(condition.GuestAwaitsPeers)
	o.expect(condition.GuestAwaitsPeers, dir)
	o.remedy(condition.GuestAwaitsPeers, dir, byHand("repair the link", allWell))
}

// The replica's site gets no report, and learns of it by mirroring.
func TestConditionOfAnUndefinedGuest(t *testing.T) {
	t.Parallel()
	east, west := pairWithAGuest(t)
	o, gone := observe(t, west), reportFrom("hv1").GuestHolder
	gone.Left = api.Undefined
	storeHolder(east, gone)
	o.expect(condition.GuestUnprotected, "vms/a")
	o.remedy(condition.GuestUnprotected, "vms/a", byHand("guest start vms/a", func() { storeHolder(east, reportFrom("hv1").GuestHolder) }))
}

// Each hypervisor knows only its own site.
func TestConditionOfAGuestThatRunsTwice(t *testing.T) {
	t.Parallel()
	east, west := pairWithAGuest(t)
	east.Kill()
	west.Must("failover", "--force", "vms")
	east.Start()
	atEast, atWest := observe(t, east), observe(t, west)
	atEast.expect(condition.PrimaryReplaced, "vms/a")
	tellEast, stale := guestReporter(t, east), reportFrom("hv1")
	tellEast(stale)
	guestReporter(t, west)(reportFrom("hv2"))
	atEast.expect(condition.GuestRunsTwice, "vms/a")
	atWest.expect(condition.GuestRunsTwice, "vms/a")
	stale.RunningSeconds = 0
	atWest.remedy(condition.GuestRunsTwice, "vms/a", byHand("`virsh destroy web` at host hv1", func() { tellEast(stale) }))
	atEast.expectEnded(condition.GuestRunsTwice, "vms/a")
}
