package policy_test

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// The throttle and what is balanced are the operator's, and outlive policy.
func TestMirrorPlacement(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	_, stop := w.startPolicy()
	if p := call(w, api.MirrorPlacement, api.PlacementSettings{}); p != (api.Placement{Throttle: 300, By: events.BalanceCount, FirstSyncs: 5}) {
		t.Errorf("at first: %+v", p)
	}
	throttle, by := 90*time.Second, events.BalanceSize
	call(w, api.MirrorPlacement, api.PlacementSettings{Throttle: &throttle})
	call(w, api.MirrorPlacement, api.PlacementSettings{By: &by})
	call(w, api.MirrorPlacement, api.PlacementSettings{By: &by}) // as it is
	syncs, none := 7, 0
	for range 2 {
		if p := call(w, api.MirrorPlacement, api.PlacementSettings{FirstSyncs: &syncs}); p.FirstSyncs != syncs {
			t.Errorf("%d first syncs at a time", p.FirstSyncs)
		}
	}
	if n := w.count(events.StreamPools, "first_syncs_bounded"); n != 1 {
		t.Errorf("%d facts", n)
	}
	w.refused(fault.Usage, api.MirrorPlacement, api.PlacementSettings{FirstSyncs: &none}, "from 1 to")
	if n := w.count(events.StreamPools, "placement_configured"); n != 2 {
		t.Errorf("%d facts", n)
	}
	stop()
	w.startPolicy()
	if p := call(w, api.MirrorPlacement, api.PlacementSettings{}); p != (api.Placement{Throttle: 90, By: events.BalanceSize, FirstSyncs: 7}) {
		t.Errorf("after a restart: %+v", p)
	}
	long, what := 400*24*time.Hour, events.Balance("luck")
	w.refused(fault.Usage, api.MirrorPlacement, api.PlacementSettings{Throttle: &long}, "from 0s to")
	w.refused(fault.Usage, api.MirrorPlacement, api.PlacementSettings{By: &what}, "luck")
}

// A node joins, and when the throttle ends the surplus moves to it: mapped, released and acquired, in this order.
func TestRebalance(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	w := newWorld(t, "west")
	w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	throttle := 2 * time.Second
	call(w, api.MirrorPlacement, api.PlacementSettings{Throttle: &throttle})
	a, b := newFakeHolder(), newFakeHolder()
	w.both("a", "1", a)
	paths := []string{"/0", "/1", "/2", "/3", "/4"}
	for _, path := range paths {
		call(w, api.MirrorAdd, dir("vms", path))
	}
	for _, path := range paths {
		w.awaitState(dir("vms", path), "mapped", events.Slave)
	}
	w.both("b", "1", b)
	w.eventually("b is known", func() bool { return w.count(events.StreamInstances, "instance_added") == 4 })
	w.eventually("two have moved", func() bool { return len(b.log()) == 2 })
	moved := map[events.DirectoryID][]string{}
	w.eventually("they are held", func() bool {
		held := 0
		for _, path := range paths {
			if d := w.state(dir("vms", path)); d.State == "mapped" && d.Node == "b" {
				moved[d.ID], held = nil, held+1
			}
		}
		return held == 2
	})
	mapped := map[events.DirectoryID]events.Instant{}
	for _, f := range w.facts(events.StreamDirectories) {
		if m, ok := f.(*events.DirectoryMapped); ok && m.Epoch == 1 {
			mapped[m.Directory] = m.At
		}
		if m, ok := f.(*events.DirectoryMapped); ok && m.Epoch == 2 && m.At.Sub(mapped[m.Directory]) < throttle {
			t.Errorf("%s moved %s after it was mapped", m.Directory, m.At.Sub(mapped[m.Directory]))
		}
	}
	for _, f := range w.facts(events.StreamNotifications) {
		if r, ok := f.(*events.AcquireRequested); ok {
			moved[r.Directory] = append(moved[r.Directory], "acquire "+r.Node)
		}
		if r, ok := f.(*events.ReleaseAcknowledged); ok && r.Quiesced {
			moved[r.Directory] = append(moved[r.Directory], "released "+r.Node)
		}
	}
	var ways []string
	for _, steps := range moved {
		ways = append(ways, steps[len(steps)-1])
		if len(steps) > 1 && !reflect.DeepEqual(steps, []string{"acquire a", "released a", "acquire b"}) {
			t.Errorf("the way of one: %q", steps)
		}
	}
	slices.Sort(ways)
	if want := []string{"acquire a", "acquire a", "acquire a", "acquire b", "acquire b"}; !slices.Equal(ways, want) {
		t.Errorf("they end as %q", ways)
	}
}

// A request to delete an old copy goes to that copy's node, and the caller gets the node's reply. A copy that stays is
// shown.
func TestDiscardGoesToTheNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	name := dir("vms", "/db")
	first, second := newFakeHolder(), newFakeHolder()
	stop := w.both("n1", "inc-1", first)
	id := call(w, api.MirrorAdd, name).ID
	w.shows(name, "mapped", "inc-1")
	w.both("n2", "inc-2", second)
	stop()
	w.shows(name, "mapped", "inc-2")
	w.both("n1", "inc-3", first)
	request := api.Discard{DirectoryName: name, Node: "n1"}
	w.publish(events.StreamPositions, &events.DirectoryMeasured{Directory: id, Client: "west.n2", Node: "n2", Complete: true})
	w.publish(events.StreamPositions, &events.DirectoryMeasured{Directory: id, Client: "west.n1", Node: "n1", Bytes: 1 << 20, Complete: true})
	w.eventually("the old copy is shown", func() bool {
		d := w.state(name)
		return len(d.OldCopies) == 1 && d.OldCopies[0].Node == "n1" && d.OldCopies[0].Alive && d.OldCopies[0].Bytes == 1<<20
	})
	w.refused(fault.Busy, api.MirrorDiscard, api.Discard{DirectoryName: name, Node: "n2"}, "the one in use")
	w.refused(fault.NotFound, api.MirrorDiscard, api.Discard{DirectoryName: name, Node: "n3"}, "no copy")
	w.refused(fault.Usage, api.MirrorDiscard, api.Discard{DirectoryName: name, Node: ""}, "node")
	var asked int
	first.set(nil, func(r *events.ReleaseRequested) (bool, error) {
		if asked++; !r.Discard || r.Remove || r.Demote {
			t.Errorf("the node was asked %+v", r)
		}
		if asked == 1 {
			return false, fault.New(fault.Busy, "conflict images are kept beside it")
		}
		return true, nil
	})
	w.refused(fault.Busy, api.MirrorDiscard, request, "stays: conflict images are kept")
	if d := w.shows(name, "mapped", "inc-2"); d.Error != "" || len(d.OldCopies) != 1 {
		t.Errorf("after a refusal: %+v", d)
	}
	if d := call(w, api.MirrorDiscard, request); len(d.OldCopies) != 0 || d.State != "mapped" || d.Node != "n2" || asked != 2 {
		t.Errorf("after %d requests: %+v", asked, d)
	}
	w.refused(fault.NotFound, api.MirrorDiscard, request, "no copy")
}
