package state

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// traitsOf puts a and b into one zone, c and d into another, and every other node into its own.
func traitsOf(node string) events.Traits {
	return events.Traits{Zone: map[string]string{"a": "left", "b": "left", "c": "right", "d": "right"}[node]}
}

func clusterNodes() []string { return []string{"a", "b", "c", "d", "e"} }

// clusterModel is a model whose directories have copies, and whose holders say how those are.
type clusterModel struct {
	*model
	// files is the condition of what each node has of a directory, seated or not.
	files map[events.SeatID]events.Condition
}

func (m *clusterModel) report(a events.Assignment, c events.Condition) {
	m.files[events.SeatID{Directory: a.Directory, Node: a.Node}] = c
	m.publish(events.StreamPositions, &events.CopyReported{Directory: a.Directory, Node: a.Node, Condition: c, Epoch: a.Epoch, At: m.now})
	m.publish(events.StreamPositions, &events.PositionCommitted{
		Directory: a.Directory, Client: "." + a.Node, Mark: events.Mark{Position: events.At(1, uint32(m.ops%3))},
	})
}

// answer does what a holder does before it acknowledges.
func (m *clusterModel) answer(i int, code fault.Code) {
	r, _ := requestOf(m.open[i])
	a := r.Assignment
	at := events.SeatID{Directory: a.Directory, Node: a.Node}
	switch has := m.files[at]; {
	case code != "" || !m.isAlive(occupantOf(a)):
	case r.Remove:
		delete(m.files, at)
	case r.Release:
	case has != "":
		m.report(a, has)
	case a.Copy:
		m.report(a, events.CopyAbsent)
	default:
		m.report(a, events.CopySound)
	}
	m.model.answer(i, code, true)
}

// held returns the assignments of the hosts of a directory's seats.
func (m *clusterModel) held(id events.DirectoryID) (all []events.Assignment) {
	if m.state.Directories[id] != nil {
		for _, member := range m.state.clusterOf(id, m.now).members {
			if member.seat.settled() {
				all = append(all, member.seat.host().Assignment)
			}
		}
	}
	return all
}

// sound counts the seats of masters, and of masters and slaves, whose nodes live and have sound files.
func (m *clusterModel) sound(d *Directory) (masters, copies int) {
	want := m.state.clusterOf(d.ID, m.now).want // no soft copy where its node is retired, or needed for a master
	for seat := range d.Mapping.all() {
		soft := seat.Copy && seat.Role == want.softRole(seat.Node)
		if seat.wanted() && !soft && m.alive[seat.key()] != "" && m.files[events.SeatID{Directory: d.ID, Node: seat.Node}] == events.CopySound {
			copies++
			masters += boolToInt(!seat.Copy || seat.Role == events.Master)
		}
	}
	return masters, copies
}

// decide takes a step, and checks what is new about copies.
func (m *clusterModel) decide(t *rapid.T, id events.DirectoryID) bool {
	d := m.state.Directories[id]
	if d == nil || !d.Cluster.isSet() || d.Removing {
		return m.model.decide(t, id)
	}
	c, step := m.state.clusterOf(id, m.now), Decide(m.state, id, m.now, "op")
	masters, copies := m.sound(d)
	m.checkStep(t, c, step)
	stepped := m.model.decide(t, id)
	if _, owner := step.Fact.(*events.DirectoryMapped); owner {
		if c.placesOwner() && !d.Mapping.hasSeat(c.owner.node) {
			t.Fatalf("%s has cost %s its place", step.Rule, c.owner.node)
		}
		return stepped
	}
	if f, ok := step.Fact.(*events.ClusterConfigured); ok { // it moves no seat, but changes which of them count
		if f.DefaultMasters == 0 || f.Masters > f.DefaultMasters {
			t.Fatalf("%s sets %+v", step.Rule, f)
		}
		return stepped
	}
	// Whose acquires fail may have sound files, and is of no use all the same.
	failing := filter(c.members, func(m *member) bool { return m.state == api.MemberFaulty && !m.seat.settled() })
	if nowMasters, nowCopies := m.sound(d); len(failing) == 0 && (nowMasters < min(masters, c.want.Masters) || nowCopies < min(copies, c.copiesWanted())) {
		t.Fatalf("%s leaves %d masters and %d copies of %d and %d; wanted %+v", step.Rule, nowMasters, nowCopies, masters, copies, c.want)
	}
	return stepped
}

func (m *clusterModel) checkStep(t *rapid.T, c *clusterView, step Decision) {
	d := c.v.d
	switch f := step.Fact.(type) {
	case *events.DirectoryMapped:
		if f.TakeOver != nil && c.owner.isHealthy() && c.owner.stays() && f.Role == c.owner.seat.Role {
			t.Fatalf("%s replaces a sound owner", step.Rule)
		}
		if has := m.files[events.SeatID{Directory: d.ID, Node: f.Node}]; f.TakeOver != nil && c.owner.stays() && has != events.CopySound {
			t.Fatalf("%s gives it to %s, whose copy is %q", step.Rule, f.Node, has)
		}
	case *events.CopyMapped:
		if !d.Mapping.hasSeat(f.Node) && (f.Role == events.Master || m.state.Retired[f.Node]) {
			t.Fatalf("%s seats %+v", step.Rule, f)
		}
	case *events.ReleaseRequested:
		if _, copies := m.sound(d); f.Remove && (d.Mapping.hasSeat(f.Node) || copies < c.copiesWanted()) {
			t.Fatalf("%s deletes at %s, with %d sound copies", step.Rule, f.Node, copies)
		}
	case *events.QuorumChanged:
		if f.Outcome == events.OutcomeWait || (QuorumResult{f.Outcome, f.Reason}) == d.Quorum {
			t.Fatalf("%+v says nothing", f)
		}
	}
}

// goOn lets everything succeed until nothing happens; with mend, every copy becomes sound too.
func (m *clusterModel) goOn(t *rapid.T, mend bool) {
	for range 300 {
		m.now += events.Instant(retryMax)
		moved := len(m.open) > 0
		for len(m.open) > 0 {
			m.answer(0, "")
		}
		for _, id := range directories()[:3] {
			for _, a := range m.held(id) {
				if mend && m.files[events.SeatID{Directory: id, Node: a.Node}] != events.CopySound {
					m.report(a, events.CopySound)
				}
			}
			moved = m.decide(t, id) || moved
		}
		if !moved {
			return
		}
	}
	t.Fatalf("nothing settles")
}

func (m *clusterModel) both(node string, do func(Key)) {
	for _, service := range hostServices() {
		do(Key{node, service})
	}
}

func (m *clusterModel) actions() map[string]func(*rapid.T) {
	directory := func(t *rapid.T) events.DirectoryID { return rapid.SampledFrom(directories()[:3]).Draw(t, "directory") }
	node := func(t *rapid.T) string { return rapid.SampledFrom(clusterNodes()).Draw(t, "node") }
	return map[string]func(*rapid.T){
		"command": func(t *rapid.T) { m.command(t, directory(t)) },
		"start":   func(t *rapid.T) { m.both(node(t), m.start) },
		"silent":  func(t *rapid.T) { m.both(node(t), m.fallSilent) },
		"set": func(t *rapid.T) {
			soft := rapid.SampledFrom([]string{"", "", "a", "e"})
			c := Cluster{
				rapid.IntRange(1, 3).Draw(t, "masters"), rapid.IntRange(0, 1).Draw(t, "slaves"), soft.Draw(t, "soft slave"), soft.Draw(t, "soft master"),
				rapid.SampledFrom([]int{0, 3}).Draw(t, "default"),
			}
			if d := m.state.Directories[directory(t)]; d != nil && m.state.CheckCluster(c) == nil {
				m.publish(events.StreamDirectories, c.Fact(d, m.now))
			}
		},
		"retire": func(t *rapid.T) {
			if n := node(t); len(m.state.Retired) < 2 && rapid.IntRange(0, 3).Draw(t, "really") == 0 {
				m.publish(events.StreamPools, &events.NodeRetired{Node: n})
			}
		},
		"report": func(t *rapid.T) {
			if held := m.held(directory(t)); len(held) > 0 {
				conditions := []events.Condition{events.CopySound, events.CopySound, events.CopyFaulty, events.CopyAbsent}
				m.report(rapid.SampledFrom(held).Draw(t, "holder"), rapid.SampledFrom(conditions).Draw(t, "condition"))
			}
		},
		"decide": func(t *rapid.T) {
			for id, n := directory(t), rapid.IntRange(1, 4).Draw(t, "steps"); n > 0; n-- {
				m.decide(t, id)
			}
		},
		"answer": func(t *rapid.T) {
			if len(m.open) > 0 {
				m.answer(rapid.IntRange(0, len(m.open)-1).Draw(t, "request"), rapid.SampledFrom([]fault.Code{"", "", fault.NoSpace, fault.Internal}).Draw(t, "code"))
			}
		},
		"wait":  func(*rapid.T) { m.now += events.Instant(replaceDelay) },
		"go on": func(t *rapid.T) { m.goOn(t, rapid.Bool().Draw(t, "mend")) },
	}
}

// checkWhole demands that a directory has what it is to have, and nothing else anywhere.
func (m *clusterModel) checkWhole(t *rapid.T, d *Directory) {
	c := m.state.clusterOf(d.ID, m.now)
	shown := c.describe()
	got := Cluster{Masters: len(c.regular((*member).isVoter)), Slaves: len(c.regular(func(m *member) bool { return m.role == events.Slave }))}
	got.DefaultMasters = d.Cluster.DefaultMasters
	for _, soft := range filter(c.members, c.isSoft) {
		if soft.role == events.SoftMaster {
			got.SoftMaster = soft.node
		} else {
			got.SoftSlave = soft.node
		}
	}
	if got != c.want || len(filter(c.members, (*member).isHealthy, (*member).stays)) != c.want.nodes() || len(c.members) != c.want.nodes() ||
		shown.Outcome != events.OutcomeAgreed || !slices.Contains([]events.Outcome{"", events.OutcomeAgreed}, d.Quorum.Outcome) {
		t.Fatalf("it ends as %+v, %+v; wanted %+v", shown, d.Quorum, c.want)
	}
	for node, seat := range d.Mapping.Copies {
		if !d.Mapping.hasSeat(node) && seat.Epoch > 0 && d.Cluster.isSet() && c.v.a.Copies[node] > 0 {
			t.Fatalf("%s keeps files of %s", node, d.ID)
		}
	}
}

// In any history there is one owner, policy costs no directory a sound copy that it is to have, and once the
// nodes are well all is as it was asked for.
func TestAnyClusterHistory(t *testing.T) {
	tier.Medium(t)
	for range tier.Rounds(10) {
		seeded.Check(t, func(t *rapid.T) {
			m := &clusterModel{newModel(), map[events.SeatID]events.Condition{}}
			for _, node := range clusterNodes()[:4] {
				m.both(node, m.start)
			}
			for _, id := range directories()[:2] {
				m.command(t, id)
				m.publish(events.StreamDirectories, Cluster{Masters: 3}.Fact(m.state.Directories[id], m.now))
			}
			m.goOn(t, true)
			t.Repeat(m.actions())
			for _, node := range clusterNodes() {
				m.both(node, m.start)
			}
			m.goOn(t, true)
			m.now += events.Instant(replaceDelay)
			m.goOn(t, true)
			for _, d := range m.state.Directories {
				m.checkWhole(t, d)
			}
			for node := range m.state.Retired {
				if left := m.state.RetirementStatus(api.Retirement{Node: node}, m.now); left.Directories > 0 {
					t.Fatalf("%+v", left)
				}
			}
			m.refold(t)
		})
	}
}

// calm is a site of directories whose holders all do at once what they are asked.
type calm struct {
	*script
	rules map[string]int // how often each row was taken
}

func newCalm(t *testing.T, directories int, c Cluster, nodes ...string) *calm {
	s := &calm{newScript(t), map[string]int{}}
	s.fold(&events.SiteNumbered{Site: "uuid", Name: "east"}, &events.PoolCreated{Pool: "p"})
	for _, node := range nodes {
		s.start(node)
	}
	for i := range directories {
		id := events.DirectoryID("d")
		if i > 0 {
			id = events.DirectoryID(fmt.Sprint("d", i))
		}
		if s.fold(&events.DirectoryCreated{Directory: id, Pool: "p", Path: "/" + string(id)}); c.isSet() {
			s.fold(c.Fact(s.state.Directories[id], s.now))
		}
	}
	s.settle()
	return s
}

func (s *calm) start(node string) {
	s.ops++
	for _, service := range hostServices() {
		s.fold(&events.InstanceAdded{Node: node, Service: service, Incarnation: fmt.Sprint(s.ops), Traits: traitsOf(node), At: s.now})
	}
}

func (s *calm) kill(node string) {
	for _, service := range hostServices() {
		s.fold(&events.InstanceRemoved{
			Node: node, Service: service, Incarnation: s.state.Instances[Key{node, service}].Incarnation, Reason: events.ReasonSilent, At: s.now,
		})
	}
}

func (s *calm) say(node string, c events.Condition) {
	s.fold(&events.CopyReported{Directory: "d", Node: node, Condition: c, Error: "it is " + string(c), At: s.now})
}

// settle decides as the service does, on a plan, until nothing comes of it. It returns the rows that it took.
func (s *calm) settle() map[string]int {
	s.rules = map[string]int{}
	for {
		plan := s.state.Plan()
		var facts []events.Fact
		for _, d := range s.state.activeDirectories() {
			s.ops++
			if step := Decide(plan, d.ID, s.now, fmt.Sprint("op", s.ops)); step.Fact != nil {
				plan.Anticipate(step.Fact)
				facts = append(facts, step.Fact)
				s.rules[step.Rule]++
			}
		}
		if len(facts) == 0 {
			return s.rules
		}
		for _, fact := range facts {
			s.fold(fact)
			if f, ok := fact.(*events.AcquireRequested); ok {
				s.fold(&events.CopyReported{Directory: f.Directory, Node: f.Node, Condition: events.CopySound, Epoch: f.Epoch})
			}
			if _, asked := requestOf(fact); asked {
				s.acknowledge(fact, "")
			}
		}
	}
}

// demand compares the seats of "d", the owner's marked, and the outcome that its owner was told.
func (s *calm) demand(want string) {
	s.t.Helper()
	got := ""
	for _, m := range s.state.clusterOf("d", s.now).members {
		got += fmt.Sprintf("%s%s:%s:%s ", map[bool]string{true: "*"}[m.isOwner()], m.node, m.role, m.state)
	}
	if got += string(s.state.Directories["d"].Quorum.Outcome); got != want {
		s.t.Fatalf("it is %q, want %q", got, want)
	}
}
