package natsd

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/stream/natsd/jsfile"
)

func TestDecideOnVoting(t *testing.T) {
	// node is one that has stopped at stamp 100, as the others have, and starts.
	node := func(name string, changes ...func(*report)) report {
		r := report{Node: name, Withheld: true, Unproven: true, External: 100, Stamp: 100, Seen: map[string]stamp{}}
		for _, other := range []string{"n1", "n2", "n3"} {
			if other != name {
				r.Seen[other], r.Members = 100, append(r.Members, jsfile.PeerID(other))
			}
		}
		for _, change := range changes {
			change(&r)
		}
		return r
	}
	witnessed := func(r *report) { r.External = 200 }
	sawLater := func(r *report) { r.Seen["n1"], r.Seen["n2"] = 200, 200 }
	sawN1Later := func(r *report) { r.Seen["n1"] = 200 }
	votes := func(r *report) { r.Withheld = false }
	leads := func(r *report) { r.Withheld, r.Leader, r.Peers = false, true, map[string]string{"a": "", "b": ""} }
	empty := func(r *report) {
		r.storeStatus = storeStatus{Empty: true, Unproven: true, Stamp: 300}
	}
	wentBack := func(r *report) { r.Stamp, r.Unproven, r.Gaps = 300, false, gaps{{50, 300}} }
	restarted := func(r *report) { r.Stamp, r.Unproven, r.Gaps = 300, false, gaps{{100, 300}} }
	heardN2 := func(from stamp) func(*report) {
		return func(r *report) { r.Seen["n2"], r.HeardGaps = 300, map[string]gaps{"n2": {{from, 300}}} }
	}
	restored := func(r *report) { r.Restored = map[string]stamp{"n1": 100} }
	for name, c := range map[string]struct {
		all   roll // the first one decides
		step  step
		doubt doubt
	}{
		"alone":                        {roll{node("n1")}, withhold, noDoubt},
		"alone and running":            {roll{node("n1", votes)}, vote, noDoubt},
		"two start":                    {roll{node("n1"), node("n2")}, vote, noDoubt},
		"empty":                        {roll{node("n1", empty), node("n2", sawN1Later)}, vote, noDoubt},
		"another has restarted":        {roll{node("n1"), node("n2", restarted, votes)}, vote, noDoubt},
		"older by its witness":         {roll{node("n1", witnessed), node("n3", votes)}, withhold, older},
		"older by another node":        {roll{node("n1"), node("n3", sawN1Later, votes)}, withhold, older},
		"found older after its start":  {roll{node("n1", votes), node("n3", sawN1Later)}, withhold, older},
		"a leader without a majority":  {roll{node("n1", witnessed), node("n3", leads)}, withhold, older},
		"the others elect":             {roll{node("n1", witnessed), node("n2"), node("n3")}, withhold, older},
		"the others have a leader":     {roll{node("n1", witnessed), node("n2", votes), node("n3", leads)}, renew, older},
		"two are older":                {roll{node("n1"), node("n2"), node("n3", sawLater)}, renew, older},
		"the other has gone first":     {roll{node("n1"), node("n2", empty), node("n3", sawLater)}, renew, older},
		"the third is older still":     {roll{node("n1", witnessed), node("n2", witnessed), node("n3")}, restore, older},
		"all are restored":             {roll{node("n1", witnessed), node("n2", witnessed), node("n3", witnessed)}, restore, older},
		"the others have decided so":   {roll{node("n1", witnessed), node("n2", restored, votes), node("n3", leads)}, vote, noDoubt},
		"one of them is missing":       {roll{node("n1", witnessed), node("n2", witnessed), node("n4", empty)}, withhold, older},
		"another went back":            {roll{node("n1"), node("n2", wentBack, votes)}, withhold, diverged},
		"an absent one went back":      {roll{node("n1"), node("n3", heardN2(50), leads)}, withhold, diverged},
		"an absent one has restarted":  {roll{node("n1"), node("n3", heardN2(100), leads)}, vote, noDoubt},
		"it has an empty folder now":   {roll{node("n1"), node("n2", empty), node("n3", heardN2(50), votes)}, renew, diverged},
		"it has forgotten that":        {roll{node("n1"), node("n3", heardN2(50), votes), node("n2", restarted)}, withhold, diverged},
		"it was restored again":        {roll{node("n1"), node("n3", heardN2(50), votes), node("n2")}, renew, diverged},
		"it was emptied, and restarts": {roll{node("n1"), node("n2", empty, func(r *report) { r.Empty = false }), node("n3", heardN2(50))}, renew, diverged},
		"the third is damaged":         {roll{node("n1"), node("n2", wentBack), node("n3", heardN2(50), func(r *report) { r.Damage = "lost" })}, restore, diverged},
		"both others are empty":        {roll{node("n1", func(r *report) { r.HeardGaps = map[string]gaps{"n2": {{50, 300}}} }), node("n2", empty), node("n3", empty)}, restore, diverged},
		"and the third is older too":   {roll{node("n1"), node("n2", empty), node("n3", heardN2(50), witnessed)}, restore, diverged},
		"and has elected a leader":     {roll{node("n1"), node("n2", wentBack, votes), node("n3", leads, func(r *report) { r.Seen["n2"] = 300 })}, renew, diverged},
	} {
		if v := c.all.decide(c.all[0]); v.step != c.step || v.doubt != c.doubt {
			t.Errorf("%s: %+v", name, v)
		}
	}
}

func TestOlderStoresRememberAMemberThatOpensItsStreams(t *testing.T) {
	restored := func(name string) *Member {
		status := storeStatus{Withheld: true, Unproven: true, Stamp: 100}
		return &Member{membership: &membership{cfg: Config{Name: name, Cluster: &Cluster{}}}, voter: &voter{status: status}}
	}
	n1, n2, lagging := restored("n1"), restored("n2"), restored("n2")
	lagging.voter.status = storeStatus{Stamp: 300} // it was cut off, and kept running
	lagging.answerRoll(rollCall{Seen: map[string]stamp{"n1": 200}})
	if all := (roll{n1.answerRoll(rollCall{}), lagging.answerRoll(rollCall{})}); all.decide(all[0]).doubt != older {
		t.Error("n1 is not doubted beside a member that runs")
	}
	n1.answerRoll(rollCall{Seen: map[string]stamp{"n1": 200, "n2": 200}}) // by n3, which then leaves
	all := roll{n1.answerRoll(rollCall{}), n2.answerRoll(rollCall{})}
	for _, self := range all {
		if v := all.decide(self); v.step != withhold || v.doubt != older {
			t.Errorf("%s: %+v", self.Node, v)
		}
	}
}

func TestMemberRemembersWhatItWasToldOfAnEmptiedNode(t *testing.T) {
	members := []string{jsfile.PeerID("n2")}
	wentBack := report{Node: "n1", Stamp: 300, Members: members, Gaps: gaps{{50, 300}}}
	emptied := report{Node: "n1", Stamp: 400, Empty: true}
	n2 := &voter{cfg: Config{Name: "n2"}, status: storeStatus{Stamp: 100, Members: members, Seen: map[string]stamp{"n1": 100}}}
	n3 := &voter{cfg: Config{Name: "n3"}}
	n3.hearGaps(wentBack)
	n3.hearGaps(emptied)
	n2.hearGaps(n3.report())
	n2.hearGaps(emptied)
	if d, _ := (roll{emptied, n2.report()}).doubt(n2.report()); d != diverged {
		t.Errorf("without n3's reply, the doubt about n2 is %q", d)
	}
}

// Its routes are down for a moment after it has opened its streams.
func TestRestoredMemberKeepsVotingWithoutTheOneThatDecided(t *testing.T) {
	self := report{Node: "n2", Withheld: true, Unproven: true, External: 200, Stamp: 100}
	decided := report{Node: "n1", Restored: map[string]stamp{"n1": 100, "n2": 100}}
	self.Withheld, self.Restored = false, roll{self, decided}.decide(self).doubted
	if v := (roll{self}).decide(self); v.step != vote {
		t.Errorf("%+v", v)
	}
}

func TestStuckFollowerIsReported(t *testing.T) {
	var stalled stalls
	var now time.Time
	for i := range uint64(5) {
		now = now.Add(stuckTimeout / 4)
		peers := map[string]server.RaftzGroupPeer{
			jsfile.PeerID("stuck"): {LastReplicatedIndex: 9}, jsfile.PeerID("slow"): {LastReplicatedIndex: i}, jsfile.PeerID("idle"): {LastReplicatedIndex: 10}, jsfile.PeerID("dead"): {},
		}
		if early := stalled.stuck(now.Add(-time.Second)); len(early) > 0 {
			t.Fatalf("after %d samples: %v", i, early)
		}
		stalled = stalled.next(map[string]server.RaftzGroup{
			"led": {State: server.Leader.String(), Committed: 10, Peers: peers}, "followed": {State: server.Follower.String(), Committed: 20, Peers: peers},
		}, now)
	}
	found := roll{{Node: "leader", Stuck: stalled.stuck(now)}, {Node: "stuck"}, {Node: "slow"}, {Node: "idle"}}.troubles()
	if len(found) != 1 || found[0].Node != "stuck" || found[0].Stuck != 1 {
		t.Errorf("%+v", found)
	}
}

// Backups of a running site are made one node after the other. If the two older stores voted, they could elect a leader
// that lacks what the newest one takes for committed.
func TestNewestOfRestoredStoresGoesOn(t *testing.T) {
	var all roll
	for i, name := range []string{"n1", "n2", "n3"} {
		at := stamp(100 * (i + 1))
		record := stampRecord{Stamp: at, Seen: map[string]stamp{"n1": at, "n2": at, "n3": at}}
		delete(record.Seen, name)
		all = append(all, report{Node: name, Withheld: true, Unproven: true, External: 900, stampRecord: record})
	}
	newest := all.decide(all[2])
	if newest.step != restore {
		t.Fatalf("n3: %+v", newest)
	}
	for _, restored := range []map[string]stamp{nil, newest.doubted} { // before and after n3 has decided
		all[2].Restored = restored
		for _, r := range all[:2] {
			if v := all.decide(r); v.step != renew {
				t.Errorf("%s, after %v were restored: %+v", r.Node, restored, v)
			}
		}
	}
}
