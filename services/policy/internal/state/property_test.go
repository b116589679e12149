package state

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// model is the world around the pure core: nodes that start, go silent, return and reply, in any order. It tracks the
// possible hosts independently.
type model struct {
	state   *State
	log     map[string][]events.Fact // by stream
	now     events.Instant
	ops     int
	alive   map[Key]string // incarnation
	silent  map[Key]string // may come back
	started int
	open    []events.Fact // requests that are not acknowledged
	// holds are the incarnations that received an acquire for a seat and have neither refused nor released it.
	holds  map[events.SeatID]map[Occupant]bool
	epochs map[events.DirectoryID]uint64
	// intended is the node and epoch that the newest mapping in the log names.
	intended map[events.SeatID]Seat
	// asked is the epoch in which each incarnation was asked to acquire a seat last, and
	// fenced up to which epoch the log refuses what is said of it.
	asked  map[events.SeatID]map[Occupant]uint64
	fenced map[events.SeatID]uint64
	// done are operations that were acknowledged.
	done map[string]bool
	// resync is each directory's latest resync request that no promotion has cancelled. told is the resync number in each
	// incarnation's acquire, until it releases the seat.
	resync map[events.DirectoryID]uint64
	told   map[events.DirectoryID]map[Occupant]uint64
	// compacted is set once a snapshot may have dropped what other streams still have.
	compacted bool
}

func newModel() *model {
	return &model{
		state: NewState(), log: map[string][]events.Fact{}, now: 1,
		alive: map[Key]string{}, silent: map[Key]string{},
		holds: map[events.SeatID]map[Occupant]bool{}, epochs: map[events.DirectoryID]uint64{},
		intended: map[events.SeatID]Seat{}, done: map[string]bool{},
		asked: map[events.SeatID]map[Occupant]uint64{}, fenced: map[events.SeatID]uint64{},
		resync: map[events.DirectoryID]uint64{}, told: map[events.DirectoryID]map[Occupant]uint64{},
	}
}

func (m *model) publish(stream string, f events.Fact) {
	m.log[stream] = append(m.log[stream], f)
	m.state.Evolve(uint64(len(m.log[stream])), f)
}

// decide takes one step of policy, and checks what it asks for.
func (m *model) decide(t *rapid.T, id events.DirectoryID) bool {
	m.ops++
	d := Decide(m.state, id, m.now, fmt.Sprintf("op-%d", m.ops))
	if again := Decide(m.state, id, m.now, fmt.Sprintf("op-%d", m.ops)); !reflect.DeepEqual(d, again) {
		t.Fatalf("two decisions: %+v and %+v", d, again)
	}
	if err := m.state.CheckDecided(d.Fact); err != nil {
		t.Fatalf("%+v: %v", d, err)
	}
	switch f := d.Fact.(type) {
	case nil:
		return false
	case *events.DirectoryMapped:
		m.checkMove(t, d.Rule, f)
		m.checkMapping(t, events.SeatID{Directory: id}, f)
		if f.TakeOver != nil {
			m.intended[events.SeatID{Directory: id, Node: f.TakeOver.From}] = Seat{Node: f.TakeOver.From, Epoch: f.Epoch - 1}
		}
	case *events.CopyUnmapped:
		delete(m.intended, events.SeatID{Directory: id, Node: f.Node})
	case *events.CopyMapped:
		if m.intended[events.SeatID{Directory: id, Node: f.Node}].Epoch == 0 && !m.state.Directories[id].Cluster.isSet() {
			t.Fatalf("%+v, and nobody has asked for that copy", f)
		}
		m.checkMapping(t, events.SeatID{Directory: id, Node: f.Node}, (*events.DirectoryMapped)(f))
	case *events.DirectoryFenced:
		m.checkFence(t, events.SeatID{Directory: id}, f)
	case *events.CopyFenced:
		m.checkFence(t, events.SeatID{Directory: id, Node: f.Node}, (*events.DirectoryFenced)(f))
	case *events.AcquireRequested:
		m.checkAcquire(t, f)
		m.open = append(m.open, f)
	case *events.ReleaseRequested:
		if f.Remove || f.Demote { // these open or delete files that the release does not hold
			m.checkAlone(t, f.Assignment, f.Remove && !f.Copy)
		}
		m.open = append(m.open, f)
	case *events.DirectoryForgotten:
		m.checkUnheld(t, id)
		delete(m.resync, id) // a directory that reuses the ID starts afresh
		maps.DeleteFunc(m.intended, func(seat events.SeatID, _ Seat) bool { return seat.Directory == id })
	}
	m.publish(d.Stream, d.Fact)
	return true
}

func (m *model) isAlive(s Occupant) bool { return m.alive[Key{s.Node, s.Service}] == s.Incarnation }

// mayHold reports whether the log would accept updates from an incarnation that received an acquire for a seat.
func (m *model) mayHold(seat events.SeatID, occupant Occupant) bool {
	return m.isAlive(occupant) || m.asked[seat][occupant] > m.fenced[seat] && m.state.Directories[seat.Directory] != nil
}

// checkAlone demands that no other seat of the directory may be held at an assignment's node, or at any.
func (m *model) checkAlone(t *rapid.T, a events.Assignment, anywhere bool) {
	for seat, holders := range m.holds {
		for occupant := range holders {
			if seat.Directory == a.Directory && seat != a.Seat() && (anywhere || occupant.Node == a.Node) && m.mayHold(seat, occupant) {
				t.Fatalf("%+v, while %+v may hold %s", a, occupant, seat.Token())
			}
		}
	}
}

// checkMapping demands that epochs grow, over all seats. The owner takes the place of a copy.
func (m *model) checkMapping(t *rapid.T, seat events.SeatID, f *events.DirectoryMapped) {
	if f.Epoch <= m.epochs[f.Directory] {
		t.Fatalf("epoch %d after %d", f.Epoch, m.epochs[f.Directory])
	}
	m.epochs[f.Directory] = f.Epoch
	delete(m.intended, events.SeatID{Directory: f.Directory, Node: f.Node})
	m.intended[seat] = Seat{Node: f.Node, Epoch: f.Epoch}
}

// seat gives a node a copy of one of the last two directories, or takes it away.
func (m *model) seat(t *rapid.T) {
	seat := events.SeatID{
		Directory: rapid.SampledFrom(directories()[3:]).Draw(t, "directory"), Node: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "node"),
	}
	d := m.state.Directories[seat.Directory]
	switch {
	case d == nil || d.Mapping.Owner.Node == seat.Node:
	case rapid.IntRange(0, 3).Draw(t, "unmap") == 0:
		delete(m.intended, seat)
		m.publish(events.StreamDirectories, &events.CopyUnmapped{Directory: d.ID, Pool: "p", Node: seat.Node})
	default:
		role := rapid.SampledFrom([]events.Role{events.Master, events.Slave}).Draw(t, "role")
		f := newView(m.state, d.ID, m.now, "").copySeat(seat.Node).mapTo(seat.Node, role).(*events.CopyMapped)
		m.checkMapping(t, seat, (*events.DirectoryMapped)(f))
		m.publish(events.StreamDirectories, f)
	}
}

// checkMove verifies that a directory leaves a live node only as a surplus after its throttle, or because it fails
// there, and that the destination is alive.
func (m *model) checkMove(t *rapid.T, rule string, to *events.DirectoryMapped) {
	from := m.state.Directories[to.Directory].Mapping.Owner
	if m.alive[Key{to.Node, events.ServiceOf(to.Role)}] == "" {
		t.Fatalf("mapped to a dead node: %+v", to)
	}
	if to.TakeOver != nil || from.Epoch == 0 || from.Node == to.Node || from.Role != to.Role || m.alive[from.key()] == "" || rule == "move elsewhere" || rule == "return to the copy" || rule == "return to a complete copy" {
		return
	}
	placement := m.state.Placement
	if placement.Throttle > 0 && m.now.Sub(from.At) < placement.Throttle {
		t.Fatalf("%+v leaves %+v after %s", to, from, m.now.Sub(from.At))
	}
	have := map[string]int{}
	for seat, at := range m.intended {
		if seat.Node != "" || m.state.Directories[seat.Directory].Mapping.Owner.Role == events.Slave {
			have[at.Node]++
		}
	}
	if to.Role != events.Slave || placement.By == events.BalanceCount && have[from.Node] < have[to.Node]+2 {
		t.Fatalf("%+v leaves %+v, which has %d, and goes to %d", to, from, have[from.Node], have[to.Node])
	}
}

// configure changes how replicas are spread, and says what a directory amounts to.
func (m *model) configure(t *rapid.T) {
	if rapid.Bool().Draw(t, "measure") {
		m.publish(events.StreamPositions, &events.DirectoryMeasured{
			Directory: rapid.SampledFrom(directories()).Draw(t, "directory"), Node: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "node"),
			Bytes: rapid.Uint64().Draw(t, "bytes"), Rate: rapid.Uint64().Draw(t, "rate"), Complete: rapid.Bool().Draw(t, "complete"),
			Unheard: rapid.Bool().Draw(t, "unheard"),
		})
		return
	}
	m.publish(events.StreamPools, &events.PlacementConfigured{
		Throttle: rapid.SampledFrom([]time.Duration{-1, 0, time.Second, DefaultThrottle}).Draw(t, "throttle"),
		By:       rapid.SampledFrom([]events.Balance{events.BalanceCount, events.BalanceSize, events.BalanceWrites}).Draw(t, "by"),
	})
}

func (m *model) checkAcquire(t *rapid.T, f *events.AcquireRequested) {
	occupant, seat := occupantOf(f.Assignment), f.Seat()
	if !m.isAlive(occupant) {
		t.Fatalf("a dead instance is asked: %+v", f)
	}
	for other := range m.holds[seat] {
		if other != occupant && (m.isAlive(other) || m.asked[seat][other] > m.fenced[seat]) {
			t.Fatalf("%+v is asked to acquire %s, which %+v may hold", occupant, f.Directory, other)
		}
	}
	for _, o := range m.open {
		if r, _ := requestOf(o); r.Assignment.Seat() == seat && m.isAlive(occupantOf(r.Assignment)) {
			t.Fatalf("%+v while %+v is not answered", f, o)
		}
	}
	m.checkAlone(t, f.Assignment, false)
	if at := m.intended[seat]; f.Node != at.Node || f.Epoch != at.Epoch {
		t.Fatalf("%+v, and the log maps it to %s in epoch %d", f, at.Node, at.Epoch)
	}
	if f.Epoch <= m.fenced[seat] {
		t.Fatalf("%+v, and epoch %d is fenced", f, m.fenced[seat])
	}
	if m.holds[seat] == nil {
		m.holds[seat], m.asked[seat] = map[Occupant]bool{}, map[Occupant]uint64{}
	}
	m.asked[seat][occupant] = f.Epoch
	if !f.Copy {
		m.checkResync(t, f, occupant)
	}
	m.holds[seat][occupant] = true
}

// checkFence verifies that a fence hits only incarnations that are gone, and no later one.
func (m *model) checkFence(t *rapid.T, seat events.SeatID, f *events.DirectoryFenced) {
	occupant := Occupant{f.Node, f.Service, f.Incarnation}
	if m.isAlive(occupant) || !m.holds[seat][occupant] {
		t.Fatalf("%+v is fenced, which lives or holds nothing", f)
	}
	if f.Epoch <= m.fenced[seat] {
		t.Fatalf("%+v says nothing new", f)
	}
	m.fenced[seat] = f.Epoch
}

// checkResync verifies that a slave's acquire carries the latest resync, and that a possible host, which would ignore
// it, has released the directory first.
func (m *model) checkResync(t *rapid.T, f *events.AcquireRequested, occupant Occupant) {
	want := m.resync[f.Directory]
	if f.Role == events.Master {
		want = 0
	}
	if f.Resync != want {
		t.Fatalf("acquire with resync %d, want %d: %+v", f.Resync, want, f)
	}
	if m.told[f.Directory] == nil {
		m.told[f.Directory] = map[Occupant]uint64{}
	}
	if m.holds[f.Seat()][occupant] && m.told[f.Directory][occupant] < want {
		t.Fatalf("%+v holds %s, and is not asked to let go before resync %d", occupant, f.Directory, want)
	}
	m.told[f.Directory][occupant] = f.Resync
}

// answer acknowledges an open request: as the node would, or as the notifier does in the
// place of one that is gone.
func (m *model) answer(i int, code fault.Code, quiesced bool) {
	f := m.open[i]
	m.open = slices.Delete(m.open, i, i+1)
	r, _ := requestOf(f)
	occupant := occupantOf(r.Assignment)
	if !m.isAlive(occupant) {
		code, quiesced = fault.Fenced, false
	}
	m.done[r.Assignment.Operation] = true
	if r.Release {
		if code == "" && quiesced || code == fault.NotFound {
			delete(m.holds[r.Assignment.Seat()], occupant)
		}
		m.publish(events.StreamNotifications, &events.ReleaseAcknowledged{
			Assignment: r.Assignment, Code: string(code), Quiesced: quiesced && code == "", At: m.now,
		})
		return
	}
	if code != "" && code != fault.Fenced {
		delete(m.holds[r.Assignment.Seat()], occupant)
	}
	m.publish(events.StreamNotifications, &events.AcquireAcknowledged{Assignment: r.Assignment, Code: string(code), At: m.now})
}

func (m *model) start(k Key) {
	m.started++
	m.alive[k] = fmt.Sprintf("inc-%d", m.started)
	delete(m.silent, k)
	m.publish(events.StreamInstances, &events.InstanceAdded{Node: k.Node, Service: k.Service, Incarnation: m.alive[k], Traits: traitsOf(k.Node)})
}

func (m *model) fallSilent(k Key) {
	if inc, ok := m.alive[k]; ok {
		delete(m.alive, k)
		m.silent[k] = inc
		m.publish(events.StreamInstances, &events.InstanceRemoved{Node: k.Node, Service: k.Service, Incarnation: inc, At: m.now})
	}
}

func (m *model) comeBack(k Key) {
	if inc, ok := m.silent[k]; ok {
		delete(m.silent, k)
		m.alive[k] = inc
		m.publish(events.StreamInstances, &events.InstanceAdded{Node: k.Node, Service: k.Service, Incarnation: inc, Traits: traitsOf(k.Node)})
	}
}

// command does what an operator may do to a directory in its state.
func (m *model) command(t *rapid.T, id events.DirectoryID) {
	d := m.state.Directories[id]
	switch {
	case d == nil: // for the first time, or again: its epoch goes on
		f := rapid.SampledFrom([]events.Fact{
			&events.DirectoryCreated{Directory: id, Pool: "p", Path: "/" + string(id)},
			&events.DirectoryTracked{Directory: id, Pool: "p", Path: "/" + string(id)},
		}).Draw(t, "new")
		m.publish(events.StreamDirectories, f)
	case d.Removing:
	case rapid.IntRange(0, 9).Draw(t, "remove") == 0:
		m.publish(events.StreamDirectories, &events.DirectoryRemoved{Directory: id, Pool: "p", IfEmpty: rapid.Bool().Draw(t, "if empty")})
	case d.Intent.Role == events.Slave && rapid.IntRange(0, 2).Draw(t, "resync") == 0:
		m.resync[id] = d.Resync.Last + 1
		m.publish(events.StreamDirectories, &events.ResyncRequested{Directory: id, Pool: "p", Number: m.resync[id], KeepRefused: rapid.Bool().Draw(t, "keep")})
	case d.Intent.Role == events.Slave:
		m.resync[id] = 0
		m.publish(events.StreamDirectories, &events.PromotionRequested{Directory: id, Pool: "p", Force: rapid.Bool().Draw(t, "force")})
	default:
		m.publish(events.StreamDirectories, &events.DemotionRequested{Directory: id, Pool: "p"})
	}
}

func directories() []events.DirectoryID { return []events.DirectoryID{"d1", "d2", "d3", "d4", "d5"} }

func instances() []Key {
	var all []Key
	for _, node := range []string{"a", "b", "c"} {
		all = append(all, Key{node, events.ServiceJournal}, Key{node, events.ServiceReplayer})
	}
	return all
}

// refold folds the streams from the start, interleaved otherwise, and compares.
func (m *model) refold(t *rapid.T) {
	if m.compacted {
		return
	}
	fresh := NewState()
	streams := rapid.Permutation([]string{
		events.StreamPools, events.StreamDirectories, events.StreamInstances, events.StreamNotifications, events.StreamPositions,
	}).Draw(t, "order")
	for _, s := range streams {
		for i, f := range m.log[s] {
			fresh.Evolve(uint64(i+1), f)
		}
	}
	if !reflect.DeepEqual(fresh, m.state) {
		t.Fatalf("a restart folds to another state")
	}
}

// The rules of the map hold in any history of intentions, nodes and answers.
func TestAnyHistory(t *testing.T) {
	codes := []fault.Code{"", "", "", fault.Internal, fault.Busy, fault.SplitBrain, fault.NotFound, fault.Fenced}
	// One call checks 100 histories; rare orders of events need more.
	for range tier.Rounds(30) {
		seeded.Check(t, func(t *rapid.T) {
			m := newModel()
			t.Repeat(map[string]func(*rapid.T){
				"command": func(t *rapid.T) { m.command(t, rapid.SampledFrom(directories()).Draw(t, "directory")) },
				"start":   func(t *rapid.T) { m.start(rapid.SampledFrom(instances()).Draw(t, "instance")) },
				"silent":  func(t *rapid.T) { m.fallSilent(rapid.SampledFrom(instances()).Draw(t, "instance")) },
				"back":    func(t *rapid.T) { m.comeBack(rapid.SampledFrom(instances()).Draw(t, "instance")) },
				"decide":  func(t *rapid.T) { m.decide(t, rapid.SampledFrom(directories()).Draw(t, "directory")) },
				"decide more": func(t *rapid.T) {
					for range 4 {
						m.decide(t, rapid.SampledFrom(directories()).Draw(t, "directory"))
					}
				},
				"answer": func(t *rapid.T) {
					if len(m.open) == 0 {
						t.Skip("nothing to answer")
					}
					i := rapid.IntRange(0, len(m.open)-1).Draw(t, "request")
					m.answer(i, rapid.SampledFrom(codes).Draw(t, "code"), rapid.Bool().Draw(t, "quiesced"))
				},
				"seat":      m.seat,
				"configure": m.configure,
				"wait":      func(*rapid.T) { m.now += events.Instant(retryMax) },
				"go on": func(t *rapid.T) {
					m.now += events.Instant(DefaultThrottle)
					m.goOn(t)
				},
				"fail on": func(t *rapid.T) { m.failOn(t, rapid.SampledFrom(directories()).Draw(t, "directory")) },
				"restart": m.refold,
			})
			m.calmDown(t)
		})
	}
}

// failOn lets everything that is asked about a directory fail for a while.
func (m *model) failOn(t *rapid.T, id events.DirectoryID) {
	for range moveAfter {
		m.decide(t, id)
		for i, o := range m.open {
			if r, _ := requestOf(o); r.Assignment.Directory == id {
				m.answer(i, fault.Internal, false)
				break
			}
		}
		m.now += events.Instant(retryMax)
	}
}

// goOn lets every request succeed, and everything that comes of it happen, until nothing does.
func (m *model) goOn(t *rapid.T) {
	for round := 0; ; round++ {
		if round > 200 {
			t.Fatalf("nothing settles")
		}
		m.now += events.Instant(retryMax)
		moved := false
		for len(m.open) > 0 {
			m.answer(0, "", true)
			moved = true
		}
		for _, id := range directories() {
			moved = m.decide(t, id) || moved
		}
		if !moved {
			break
		}
	}
}

// calmDown lets one node live and every request succeed: everything settles.
func (m *model) calmDown(t *rapid.T) {
	for _, k := range instances() {
		if k.Node == "a" {
			m.start(k)
		}
	}
	m.now += events.Instant(replicaNodeGrace) // the others are no longer awaited
	m.goOn(t)
	for _, id := range directories() {
		d := m.state.Directories[id]
		if d == nil {
			m.checkForgotten(t, id)
			continue
		}
		decision := Decide(m.state, id, m.now, "op")
		if d.Removing || decision.Status != Associated || d.Mapping.Owner.Role != d.Intent.Role {
			t.Fatalf("%s ends as %+v, wanted %+v", id, decision, d.Intent)
		}
		if h := newView(m.state, id, m.now, "").owner.host(); d.Intent.Role == events.Slave && h.Resync < m.resync[id] {
			t.Fatalf("%s ends acquired with resync %d, wanted %d", id, h.Resync, m.resync[id])
		}
	}
	for seat := range m.intended {
		if v := newView(m.state, seat.Directory, m.now, "").seat(seat); v.targetAlive() && !v.settled() {
			t.Fatalf("%s ends unheld", seat.Token())
		}
	}
	for seat, holders := range m.holds {
		for occupant := range holders {
			if _, wanted := m.intended[seat]; seat.Node != "" && !wanted && m.isAlive(occupant) {
				t.Fatalf("%+v keeps %s, which was vacated", occupant, seat.Token())
			}
		}
	}
	m.refold(t)
}

// checkForgotten verifies that no live incarnation hosts a removed directory, unless it has reported that the directory
// has images.
func (m *model) checkForgotten(t *rapid.T, id events.DirectoryID) {
	if v := newView(m.state, id, m.now, ""); v != nil && v.removalFailed() {
		return
	}
	m.checkUnheld(t, id)
}

func (m *model) checkUnheld(t *rapid.T, id events.DirectoryID) {
	for seat, holders := range m.holds {
		for occupant := range holders {
			if seat.Directory == id && m.isAlive(occupant) {
				t.Fatalf("%+v holds %s, which is forgotten", occupant, seat.Token())
			}
		}
	}
}
