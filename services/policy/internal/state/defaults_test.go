package state

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// withDefault returns a site whose directory "d" got a default of three masters.
func withDefault(t *testing.T, nodes ...string) *calm {
	s := newCalm(t, 0, Cluster{}, nodes...)
	s.fold(&events.DirectoryCreated{Directory: "d", Pool: "p", Path: "/d", DefaultMasters: 3})
	s.settle()
	return s
}

// request does what `cluster set` does, and returns its warning about the default.
func (s *calm) request(r api.ClusterSettings) string {
	s.t.Helper()
	d := s.state.Directories["d"]
	next := s.state.Requested(d, r)
	if err := s.state.CheckCluster(next); err != nil {
		s.t.Fatal(err)
	}
	s.set(next)
	return s.state.DefaultWarning(d)
}

func TestTheDefaultGrowsWithTheSite(t *testing.T) {
	s := withDefault(t, "x")
	s.demand("*x:master:sound ")
	s.start("y")
	if rules := s.settle(); len(rules) > 0 || s.state.Clustered {
		t.Errorf("a second node has caused %v", rules)
	}
	s.start("z")
	s.settle()
	s.demand("*x:master:sound y:master:sound z:master:sound ")
	s.start("w")
	if rules := s.settle(); len(rules) > 0 {
		t.Errorf("a fourth node has caused %v", rules)
	}
}

func TestCreationWhileANodeIsDown(t *testing.T) {
	s := newCalm(t, 0, Cluster{}, "x", "y", "z")
	s.kill("z")
	s.fold(&events.DirectoryCreated{Directory: "d", Pool: "p", Path: "/d", DefaultMasters: 3})
	s.step("apply the default")
	if !s.state.DefaultIsApplied("d") || !s.state.AwaitsCopies("d", s.now) {
		t.Error("its creation does not wait for its copies")
	}
	if rules := s.settle(); rules["quorum"] > 0 || s.state.AwaitsCopies("d", s.now) {
		t.Errorf("it refuses writes, or waits for the node that is down: %v", rules)
	}
	s.demand("*x:master:sound y:master:sound ")
	s.start("z")
	s.settle()
	s.demand("*x:master:sound y:master:sound z:master:sound ")
}

func TestTheDefaultYieldsToOtherCopies(t *testing.T) {
	s := withDefault(t, "x", "y", "z")
	if warning := s.request(api.ClusterSettings{Slaves: new(1)}); !strings.Contains(warning, "p/d gets 2 masters instead of its default of 3") {
		t.Errorf("the warning is %q", warning)
	}
	s.demand("*x:master:sound y:slave:sound z:master:sound ")
	s.request(api.ClusterSettings{SoftMaster: new("z")})
	s.demand("*x:master:sound y:slave:sound z:soft_master:sound ")
	if warning := s.request(api.ClusterSettings{Slaves: new(0), SoftMaster: new("")}); warning != "" {
		t.Errorf("with all nodes free again: %q", warning)
	}
	s.demand("*x:master:sound y:master:sound z:master:sound ")
	for _, slaves := range []int{3, math.MaxInt, -1, math.MinInt} {
		if err := s.state.CheckCluster(s.state.Requested(s.state.Directories["d"], api.ClusterSettings{Slaves: &slaves})); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%d slaves: %v", slaves, err)
		}
	}
}

func TestAChosenNumberOfMastersStays(t *testing.T) {
	s := withDefault(t, "x", "y", "z")
	s.request(api.ClusterSettings{Masters: new(3)})
	if err := s.state.CheckCluster(s.state.Requested(s.state.Directories["d"], api.ClusterSettings{Slaves: new(1)})); fault.CodeOf(err) != fault.Usage {
		t.Errorf("a slave beside three chosen masters: %v", err)
	}
	if err := s.state.CheckRetirable("z", s.now); fault.CodeOf(err) != fault.Busy {
		t.Errorf("the node of a chosen master leaves: %v", err)
	}
	s.request(api.ClusterSettings{Masters: new(1)})
	s.start("w")
	s.settle()
	s.demand("*x:master:sound ")
}

func TestTheDefaultHoldsNoNodeBack(t *testing.T) {
	s := withDefault(t, "x", "y", "z")
	for _, step := range []struct{ node, want string }{{"x", "*y:master:sound z:master:sound "}, {"z", "*y:master:sound "}} {
		if err := s.state.CheckRetirable(step.node, s.now); err != nil {
			t.Fatal(err)
		}
		s.fold(&events.NodeRetired{Node: step.node})
		s.settle()
		s.demand(step.want)
		if shown := s.state.DescribeCluster("d", s.now); !shown.Healthy() {
			t.Errorf("without %s: %+v", step.node, shown)
		}
	}
}

func TestARetirementWarnsOfAShrunkenDefault(t *testing.T) {
	s := withDefault(t, "v", "w", "x", "y", "z")
	s.request(api.ClusterSettings{Slaves: new(1)})
	retire := func(node string) string {
		s.fold(&events.NodeRetired{Node: node})
		return s.state.RetirementStatus(api.Retirement{Node: node}, s.now).Warning
	}
	if warning := retire("z"); warning != "" {
		t.Errorf("with enough nodes left: %q", warning)
	}
	if warning := retire("y"); !strings.Contains(warning, "p/d gets 2 masters instead of its default of 3") || !strings.Contains(warning, "add a node") {
		t.Errorf("the warning is %q", warning)
	}
}

func TestTheDefaultCountsNoNodeWithoutAReplayer(t *testing.T) {
	s := withDefault(t, "x")
	for _, node := range []string{"y", "z"} {
		s.fold(&events.InstanceAdded{Node: node, Service: events.ServiceJournal, Incarnation: "1", Traits: traitsOf(node)})
	}
	s.settle()
	if shown := s.state.DescribeCluster("d", s.now); shown.Masters != 1 || shown.Pending != "" {
		t.Errorf("it waits for copies that no node can keep: %+v", shown)
	}
	s.start("y")
	s.start("z")
	s.settle()
	s.demand("*x:master:sound y:master:sound z:master:sound ")
}

func TestTheDefaultOutlastsALostListOfNodes(t *testing.T) {
	s := withDefault(t, "x", "y", "z")
	clear(s.state.Traits)
	clear(s.state.Instances)
	s.start("x")
	if !s.state.DefaultIsApplied("d") {
		t.Error("it gives up the copies at nodes that have not joined again")
	}
}

func TestOnlyAClusterNamesSingleMasters(t *testing.T) {
	s := withDefault(t, "x", "y", "z")
	s.fold(&events.DirectoryCreated{Directory: "e", Pool: "p", Path: "/e"})
	if named := s.state.Summary(s.now).SingleMasters; named != nil {
		t.Errorf("with one NATS server: %q", named)
	}
	s.state.Traits[Key{"y", events.ServiceJournal}] = events.Traits{FailureTimeout: events.FailureTimeout(time.Minute)}
	if named := s.state.Summary(s.now).SingleMasters; !slices.Equal(named, []string{"p/e"}) || !s.state.DescribeCluster("e", s.now).SingleMaster {
		t.Errorf("in a cluster: %q", named)
	}
}
