package state

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quorum"
	"tidemark/internal/proto/api"
)

func threeMasters(t *testing.T) *calm {
	s := newCalm(t, 1, Cluster{Masters: 3}, "x", "y", "z")
	s.demand("*x:master:sound y:master:sound z:master:sound ")
	return s
}

func (s *calm) set(c Cluster) map[string]int {
	s.fold(c.Fact(s.state.Directories["d"], s.now))
	return s.settle()
}

func TestTheHighestVoterTakesOver(t *testing.T) {
	s := threeMasters(t)
	s.fold(&events.PositionCommitted{Directory: "d", Client: "east.z", Mark: events.Mark{Position: 7}},
		&events.PositionCommitted{Directory: "d", Client: "west.y", Mark: events.Mark{Position: 9}})
	if rules := s.settle(); len(rules) > 0 {
		t.Errorf("another focus has caused %v", rules)
	}
	s.kill("x")
	if rules, want := s.settle(), (map[string]int{"fence": 1, "map": 1, "release": 1, "acquire": 1}); !reflect.DeepEqual(rules, want) {
		t.Errorf("the steps are %v, want %v", rules, want)
	}
	s.demand("x:master:gone y:master:sound *z:master:sound ")
	s.start("x")
	s.settle()
	s.demand("x:master:sound y:master:sound *z:master:sound ")
}

// report records that a node's copy is healthy, but has damaged blocks or a failing disk.
func (s *calm) report(node string, damaged bool, failing string) {
	s.fold(&events.CopyReported{Directory: "d", Node: node, Condition: events.CopySound, At: s.now, Damaged: damaged, Failing: failing})
	s.settle()
}

func TestADamagedMasterTakesOverLast(t *testing.T) {
	for damaged, want := range map[string]string{
		"y": "x:master:gone y:master:sound *z:master:sound ",
		"z": "x:master:gone *y:master:sound z:master:sound ",
	} {
		s := threeMasters(t)
		s.report("x", true, "")
		s.report(damaged, true, "")
		s.demand("*x:master:sound y:master:sound z:master:sound ")
		s.kill("x")
		s.settle()
		s.demand(want)
	}
}

func TestFailingDisksNeverCostTheQuorum(t *testing.T) {
	s := threeMasters(t)
	s.report("y", false, "it fails")
	s.demand("*x:master:sound y:master:faulty z:master:sound ")
	s.report("z", false, "it fails")
	s.demand("*x:master:sound y:master:faulty z:master:sound ")
	s.report("x", false, "it fails") // no other disk is better
	s.demand("*x:master:sound y:master:sound z:master:sound ")
	s.report("x", false, "")
	s.kill("z")
	s.settle()
	s.demand("*x:master:sound y:master:sound z:master:gone ")
}

func TestAnOwnerLeavesAFailingDisk(t *testing.T) {
	s := threeMasters(t)
	s.report("y", false, "it fails")
	s.report("x", false, "it fails")
	if owner := s.state.Directories["d"].Mapping.Owner.Node; owner != "z" {
		t.Errorf("of three masters, %s is the owner", owner)
	}
	s = newCalm(t, 1, Cluster{Masters: 2}, "x", "y")
	s.report("x", false, "it fails")
	s.demand("x:master:sound *y:master:sound ")
	s = newCalm(t, 1, Cluster{Masters: 1, Slaves: 1}, "x", "y")
	s.report("x", false, "it fails")
	s.demand("*x:master:sound y:slave:sound ")
}

func TestBelowQuorum(t *testing.T) {
	s := threeMasters(t)
	s.kill("x")
	s.kill("y")
	if f := s.step("quorum").(*events.QuorumChanged); f.Reason != "2 of 3 masters must vote: x is gone, y is gone" {
		t.Errorf("%+v", f)
	}
	s.settle()
	s.demand("x:master:gone y:master:gone *z:master:sound no_quorum")
	s.start("y")
	s.settle()
	s.demand("x:master:gone y:master:sound *z:master:sound agreed")
	s.kill("y")
	s.settle()
	s.set(Cluster{Masters: 1})
	s.demand("*z:master:sound agreed")
}

func TestAbsentChangesNoSeat(t *testing.T) {
	s := threeMasters(t)
	s.say("y", events.CopyAbsent)
	s.say("z", events.CopyAbsent)
	s.settle()
	s.start("w")
	s.set(Cluster{Masters: 3, Slaves: 1})
	s.demand("*x:master:sound y:master:absent z:master:absent absent")
}

func TestNoEmptyCopyTakesOver(t *testing.T) {
	s := threeMasters(t)
	s.say("y", events.CopyAbsent)
	s.say("z", events.CopyFaulty)
	s.kill("x")
	s.settle()
	if d := s.state.Describe("d", s.now); d.State != "stalled" || d.MappedTo != "x" || !strings.Contains(d.Reason, "no other master") {
		t.Errorf("%+v", d)
	}
}

func TestASiteStartsWithItsOwners(t *testing.T) {
	s := threeMasters(t)
	for _, node := range []string{"x", "y", "z"} {
		s.kill(node)
	}
	s.now += events.Instant(time.Minute)
	s.start("y")
	s.start("z")
	s.settle()
	s.demand("*x:master:gone y:master:sound z:master:sound ")
	s.now = Decide(s.state, "d", s.now, "").Wake
	s.settle()
	s.demand("x:master:gone *y:master:sound z:master:sound ")
}

func TestAFaultThatFollowsTheOwner(t *testing.T) {
	s := threeMasters(t)
	var owners []string
	for end := s.now + events.Instant(time.Hour); s.now < end; s.now += events.Instant(time.Second) {
		owner := s.state.Directories["d"].Mapping.Owner.Node
		if s.say(owner, events.CopyFaulty); s.settle()["hand over"] > 0 {
			owners = append(owners, owner)
		}
	}
	if len(owners) > 3+int(time.Hour/faultBackoffMax) || strings.Join(owners[:4], "") != "xyzx" {
		t.Errorf("in an hour it left %v", owners)
	}
}

func TestALostCopyIsReplaced(t *testing.T) {
	s := threeMasters(t)
	s.start("w")
	s.kill("y")
	s.settle()
	s.demand("*x:master:sound y:master:gone z:master:sound ")
	s.now = Decide(s.state, "d", s.now, "").Wake
	s.settle()
	s.demand("w:master:sound *x:master:sound z:master:sound ")
	s.start("y")
	if rules := s.settle(); rules["delete"] != 1 || s.state.Assignments["d"].Removed || len(s.state.Describe("d", s.now).OldCopies) > 0 {
		t.Errorf("when it is back: %v", rules)
	}
}

func TestTheSoftSlaveDisplacesTheOwner(t *testing.T) {
	s := newCalm(t, 1, Cluster{}, "x", "y")
	s.set(Cluster{Masters: 1, SoftSlave: "x"})
	s.demand("x:soft_slave:sound *y:master:sound ")
	s.set(Cluster{Masters: 1})
	s.demand("*y:master:sound ")
}

func TestTheSoftMasterNeitherVotesNorTakesOver(t *testing.T) {
	s := newCalm(t, 1, Cluster{}, "x", "y", "z")
	s.set(Cluster{Masters: 1, SoftMaster: "y", SoftSlave: "z"})
	s.set(Cluster{Masters: 1, SoftMaster: "z", SoftSlave: "y"})
	s.kill("x")
	s.settle()
	s.demand("*x:master:gone y:soft_slave:sound z:soft_master:sound ")
	shown := s.state.clusterOf("d", s.now).describe()
	if shown.Outcome != events.OutcomeNoQuorum || shown.SoftFocus != "z" || !slices.Equal(shown.Flags, []quorum.Flag{quorum.WriteSoft, quorum.ReadSoft}) {
		t.Errorf("%+v", shown)
	}
	s.start("x")
	s.set(Cluster{Masters: 1})
	s.demand("*x:master:sound ")
	if logs := s.state.SoftLogsAt("y"); len(logs) != 1 {
		t.Errorf("a former soft master is asked about %v", logs)
	}
}

func TestWhatWasSaidOfDeletedFilesDoesNotCount(t *testing.T) {
	s := newCalm(t, 1, Cluster{Masters: 2}, "x", "y")
	s.set(Cluster{Masters: 1})
	s.fold(Cluster{Masters: 2}.Fact(s.state.Directories["d"], s.now))
	s.step("add a copy")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
	s.demand("*x:master:sound y:slave:pending ")
}

func TestACopysMeasureIsNotTheDirectorys(t *testing.T) {
	s := threeMasters(t)
	s.fold(&events.DirectoryMeasured{Directory: "d", Node: "x", Bytes: 5}, &events.DirectoryMeasured{Directory: "d", Node: "y", Copy: true})
	if m := s.state.Measures["d"]; m.Node != "x" {
		t.Errorf("%+v", m)
	}
}

func TestCopiesSpreadOverZonesAndNodes(t *testing.T) {
	const directories = 120
	s := newCalm(t, directories, Cluster{Masters: 3}, "a", "b", "c", "d")
	s.start("e")
	if rules := s.settle(); len(rules) > 0 {
		t.Errorf("within the throttle: %v", rules)
	}
	s.now += events.Instant(DefaultThrottle)
	if moves := s.settle()["move a copy"]; moves < directories || moves > directories+directories/4 {
		t.Errorf("%d moves, where one each puts all into three zones", moves)
	}
	for id := range s.state.Directories {
		c := s.state.clusterOf(id, s.now)
		for _, m := range c.members {
			if !c.describe().Healthy() || c.countInZone(m.node, c.members) > 0 {
				t.Fatalf("%+v", c.describe())
			}
		}
	}

	s = newCalm(t, directories, Cluster{Masters: 3}, "w", "x", "y")
	s.start("z")
	s.now += events.Instant(DefaultThrottle)
	if moves := s.settle()["move a copy"]; moves != directories*3/4 {
		t.Errorf("%d moves for a fourth node", moves)
	}
	s.kill("w")
	s.settle()
	for _, h := range s.state.Spreads[events.ServiceJournal] {
		if h.Directories > directories/3+directories/20 {
			t.Errorf("the owners lie as %+v", s.state.Spreads[events.ServiceJournal])
		}
	}
}

func TestRetirement(t *testing.T) {
	s := newCalm(t, 2, Cluster{}, "x", "y")
	nodes := s.state
	s.kill("x")
	if err := nodes.CheckRetirable("x", s.now); fault.CodeOf(err) != fault.Busy {
		t.Errorf("the only copy: %v", err)
	}
	s.start("x")
	s.settle()
	if err := nodes.CheckRetirable("x", s.now); err != nil {
		t.Fatal(err)
	}
	s.fold(&events.NodeRetired{Node: "x"})
	if left := nodes.RetirementStatus(api.Retirement{Node: "x"}, s.now); left.Directories != 1 {
		t.Errorf("%+v", left)
	}
	s.settle()
	s.demand("*y:master:sound ")
	s.kill("x")
	if left := nodes.RetirementStatus(api.Retirement{Node: "x"}, s.now); left.Directories != 0 || len(s.state.SiteInfo().Silent) > 0 {
		t.Errorf("%+v; silent: %+v", left, s.state.SiteInfo().Silent)
	}

	s = threeMasters(t)
	if err := s.state.CheckRetirable("x", s.now); err == nil || !strings.Contains(err.Error(), "2 nodes would be left") {
		t.Errorf("a third of three: %v", err)
	}
	s.fold(&events.NodeRetired{Node: "x"}) // by force
	s.settle()
	s.demand("*y:master:sound z:master:sound ")
}

func TestWhatCannotBeSet(t *testing.T) {
	s := threeMasters(t)
	for c, want := range map[Cluster]string{
		{}:                                            "at least 1",
		{Masters: 1, Slaves: -1}:                      "0 or more",
		{Masters: 3, Slaves: 1}:                       "the site has 3 (x, y, z)",
		{Masters: 2, Slaves: math.MaxInt}:             "the site has 3",
		{Masters: 3, SoftSlave: "z"}:                  "and a soft slave need a node each",
		{Masters: 1, SoftSlave: "w"}:                  `no node "w"`,
		{Masters: 1, SoftMaster: "w"}:                 `no node "w"`,
		{Masters: 3, SoftMaster: "z"}:                 "3 masters and a soft master need a node each",
		{Masters: 1, SoftMaster: "z", SoftSlave: "z"}: "cannot have both",
	} {
		if err := s.state.CheckCluster(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Reports have a reader of their own, so an acknowledgement may be folded before the report that preceded it.
func TestAReportEndsWithItsIncarnation(t *testing.T) {
	for node, want := range map[string]string{
		"x": "x:master:pending *y:master:sound z:master:sound ",
		"z": "*x:master:sound y:master:sound z:master:pending ",
	} {
		s := threeMasters(t)
		s.kill(node)
		s.settle()
		before := s.state.Reports["d"][node]
		s.start(node) // with an empty disk, for all that is known
		s.settle()
		s.state.Reports["d"][node] = before
		s.demand(want)
	}
}

func TestMastersAreNotSyncedBeforeAllAreThere(t *testing.T) {
	c := api.Cluster{Masters: 3, Nodes: []api.Member{{Node: "x", Role: events.Master, State: api.MemberHealthy}}}
	if ResolveQuorum(&c); c.Outcome != events.OutcomeAgreed || slices.Contains(c.Flags, quorum.MastersSynced) {
		t.Errorf("one of three masters: %s, %v", c.Outcome, c.Flags)
	}
}

// If both left, no member would stay that could take the retired owner's place.
func TestAReplacementThatLeavesReplacesNothing(t *testing.T) {
	s := newCalm(t, 1, Cluster{Masters: 2}, "x", "y")
	s.start("z")
	s.fold(s.state.clusterOf("d", s.now).addSlave("z", "y"), &events.NodeRetired{Node: "x"})
	s.set(Cluster{Masters: 1, SoftSlave: "z"})
	s.demand("*y:master:sound z:soft_slave:sound ")
}
