package notifier_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/lease"
	"tidemark/services/notifier"
)

const step = 50 * time.Millisecond

// member is a node of a model: a holder of a lease, and a notifier.
type member struct {
	key    notifier.Key
	lease  *lease.Lease
	said   events.LeaseState
	next   time.Time // of its next renewal
	roster *notifier.Detector
	record lease.Record // what the log holds at its subject

	stopped bool // killed or frozen
	mute    bool // its heartbeats are lost
	deaf    bool // its renewals may be stored, and are never answered
	blind   bool // its notifier hears no other node
}

// model is a site in steps of a fake clock. Each step fails the test if a lease is good whose instance was removed.
type model struct {
	t        *testing.T
	now      time.Time
	state    *notifier.State
	members  []*member
	sequence uint64
	paused   bool // the log does not reply
	alone    bool // the servers of all but the first member refuse connections
	// late are publishes that are under way.
	late  []func()
	delay func() bool
}

func newModel(t *testing.T) *model {
	m := &model{t: t, now: time.Unix(1e9, 0), state: notifier.NewState(), delay: func() bool { return false }}
	for i := range 3 {
		m.sequence++
		n := &member{
			key: notifier.Key{Node: fmt.Sprint("n", i), Service: events.ServiceJournal}, lease: lease.New(),
			said: events.LeaseState{Taken: m.sequence, Stored: m.sequence}, next: m.now.Add(time.Duration(i) * 3 * step),
			roster: notifier.NewDetector(notifier.DefaultTimeouts().Silence, m.now), record: lease.Record{Sequence: m.sequence, Incarnation: "1"},
		}
		m.state.Evolve(0, &events.InstanceAdded{Node: n.key.Node, Service: n.key.Service, Incarnation: "1", Lease: m.sequence})
		m.members = append(m.members, n)
	}
	m.run(2 * time.Second)
	return m
}

func (m *model) removed(n *member) bool { return !m.state.Instances[n.key].Alive }

func (m *model) run(d time.Duration) {
	m.t.Helper()
	for range d / step {
		m.now = m.now.Add(step)
		for len(m.late) > 0 && !m.paused && !m.delay() {
			m.late[0]()
			m.late = m.late[1:]
		}
		for _, n := range m.members {
			if !n.stopped {
				m.hold(n)
				m.notify(n)
			}
		}
		for _, n := range m.members {
			if m.removed(n) && n.lease.GoodAt(m.now) {
				m.t.Fatalf("%s was removed, and its lease is good", n.key.Node)
			}
		}
	}
}

// publish replaces a member's record if it still has a sequence, now or later.
func (m *model) publish(n *member, over uint64, r lease.Record, answer func()) {
	store := func() {
		if n.record.Sequence == over {
			m.sequence++
			r.Sequence = m.sequence
			n.record = r
			answer()
		}
	}
	switch {
	case m.delay():
		m.late = append(m.late, store)
	case !m.paused:
		store()
	}
}

func (m *model) beat(from *member, alone bool) {
	said := from.said
	said.Alone = alone
	for _, to := range m.members {
		if !to.stopped && (to == from && (alone || !from.mute) || !from.mute && !to.blind) {
			to.roster.RecordHeartbeat(m.state, &events.Heartbeat{Node: from.key.Node, Service: from.key.Service, Incarnation: "1", Lease: &said}, m.now)
		}
	}
}

func (m *model) hold(n *member) {
	if m.now.Before(n.next) {
		return
	}
	sent := m.now
	n.next = sent.Add(10 * step)
	if !m.paused && !n.deaf && !n.record.Ended {
		n.said.Stored = n.record.Sequence // an answer that was lost is looked up
	}
	n.said.Attempt++
	m.beat(n, false)
	m.publish(n, n.said.Stored, lease.Record{Incarnation: "1", Attempt: n.said.Attempt}, func() {
		if !n.deaf && !n.stopped {
			n.said.Stored = n.record.Sequence
			n.lease.Renewed(sent)
			m.beat(n, false)
		}
	})
	if m.alone {
		m.beat(n, true)
		n.lease.Alone(sent, m.now)
	}
}

func (m *model) notify(at *member) {
	suspects := at.roster.Leases.Suspects(m.state, m.now)
	for _, n := range m.members {
		if !m.paused && slices.Contains(suspects, n.key) && at.roster.Leases.ObserveRecord(n.key, n.record, m.now) != nil {
			m.publish(n, n.record.Sequence, lease.Record{Incarnation: "1", Ended: true}, func() {})
		}
	}
	for _, fact := range at.roster.Decide(m.state, m.now) {
		m.state.Evolve(0, fact)
	}
}

// killOthers ends the servers of all but the first member, or starts them again; their holders stay away.
func (m *model) killOthers(killed bool) {
	m.alone, m.paused = killed, killed
	for _, n := range m.members[1:] {
		n.stopped, n.deaf, n.mute = killed, true, true
		n.roster = notifier.NewDetector(notifier.DefaultTimeouts().Silence, m.now)
	}
}

func TestWhoseLeaseIsRevoked(t *testing.T) {
	pause := func(m *model, d time.Duration) { m.paused = true; m.run(d); m.paused = false }
	for name, c := range map[string]struct {
		happens func(m *model, n *member)
		within  time.Duration // after that, it is removed; zero: never
	}{
		"dead":                  {func(_ *model, n *member) { n.stopped = true }, 2900 * time.Millisecond},
		"dead, and led the log": {func(m *model, n *member) { n.stopped = true; pause(m, 3*time.Second) }, 600 * time.Millisecond},
		"deaf":                  {func(_ *model, n *member) { n.deaf = true }, 4600 * time.Millisecond},
		"an election":           {func(m *model, _ *member) { pause(m, 4*time.Second) }, 0},
		"no quorum":             {func(m *model, _ *member) { pause(m, time.Minute) }, 0},
		"not heard, but renews": {func(m *model, n *member) {
			n.mute = true
			m.run(20 * time.Second)
			pause(m, 3*time.Second)
		}, 0},
		"the last to find back after all were cut off": {func(m *model, n *member) {
			n.stopped = true
			pause(m, 20*time.Second)
			m.run(2 * time.Second)
			n.stopped = false
		}, 0},
		"all were frozen": {func(m *model, _ *member) { m.now = m.now.Add(4 * time.Second) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t)
			c.happens(m, m.members[2])
			m.run(cmp.Or(c.within, time.Minute))
			for i, n := range m.members {
				if want := i == 2 && c.within > 0; m.removed(n) != want || n.lease.GoodAt(m.now) == want {
					t.Errorf("%s: removed %t, lease good %t", n.key.Node, m.removed(n), n.lease.GoodAt(m.now))
				}
			}
		})
	}
}

// Holders renew together, so only every 500 ms is there evidence that the log works.
func TestRenewingTogetherDelaysNoRevocation(t *testing.T) {
	m := newModel(t)
	for _, n := range m.members {
		n.next = m.now
	}
	m.run(step)
	m.members[2].deaf = true
	m.members[2].said.Stored = 1 // its renewals are refused
	m.run(4 * time.Second)
	if !m.removed(m.members[2]) {
		t.Error("a holder that is heard was not removed 4 s after its last renewal")
	}
}

func TestTheLastServerKeepsItsLease(t *testing.T) {
	m := newModel(t)
	last := m.members[0]
	m.killOthers(true)
	m.run(time.Minute)
	if !last.lease.GoodAt(m.now) {
		t.Error("the lease has lapsed although nobody else runs")
	}
	m.killOthers(false)
	m.run(time.Minute)
	if m.removed(last) || !m.removed(m.members[1]) {
		t.Errorf("removed: the survivor %t, a dead one %t", m.removed(last), m.removed(m.members[1]))
	}
}

func TestNoInstanceIsRemovedWhileItsLeaseIsGood(t *testing.T) {
	removals := 0
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			oneIn := func(n int) bool { return random.IntN(n) == 0 }
			m := newModel(t)
			m.delay = func() bool { return oneIn(5) }
			for i, n := range m.members { // nodes may disagree
				n.roster.Leases.FailureTimeout = events.FailureTimeout(time.Duration(seed%3) * time.Duration(i) * 2 * time.Second)
			}
			for range 30 {
				switch n := m.members[random.IntN(3)]; {
				case m.alone || oneIn(10):
					m.killOthers(!m.alone)
				case oneIn(3):
					m.paused = !m.paused
				default:
					n.stopped, n.mute, n.deaf, n.blind = oneIn(5), oneIn(3), oneIn(5), oneIn(4)
				}
				m.run(time.Duration(random.IntN(70)) * step)
			}
			for _, n := range m.members {
				if m.removed(n) {
					removals++
				}
			}
		})
	}
	if removals < 100 {
		t.Errorf("only %d instances were removed: the model shows little", removals)
	}
}

func TestOnlyALaterLeaseTakesAnIncarnationsPlace(t *testing.T) {
	for taken, replaces := range map[uint64]bool{0: false, 4: false, 6: true} {
		now, state := time.Unix(1e9, 0), notifier.NewState()
		state.Evolve(1, &events.InstanceAdded{Node: "a", Service: "journal", Incarnation: "1", Lease: 5})
		roster := notifier.NewDetector(notifier.DefaultTimeouts().Silence, now)
		roster.RecordHeartbeat(state, &events.Heartbeat{Node: "a", Service: "journal", Incarnation: "2", Lease: &events.LeaseState{Taken: taken}}, now)
		if facts := roster.Decide(state, now); (len(facts) > 0) != replaces {
			t.Errorf("taken at %d: %v", taken, facts)
		}
	}
}

func TestALeaseIsSucceededInRecreatedPositions(t *testing.T) {
	begun, state, key := time.Unix(1e9, 0), notifier.NewState(), notifier.Key{Node: "a", Service: "journal"}
	state.Evolve(1, &events.InstanceAdded{Node: key.Node, Service: key.Service, Incarnation: "1", Lease: 5000})
	leases := notifier.NewLeases(notifier.DefaultTimeouts().Silence, begun)
	for n := range uint64(15) {
		now := begun.Add(time.Duration(n) * time.Second)
		leases.Suspects(state, now)
		revocation := leases.ObserveRecord(key, lease.Record{Sequence: n + 1, Incarnation: "2", Attempt: n + 1}, now)
		if over := leases.HasEnded(key, "1"); revocation != nil || over != (n > 10) {
			t.Fatalf("after %d s: over %t, revocation %v", n, over, revocation)
		}
	}
}

func TestALongerFailureTimeoutDelaysTheRevocation(t *testing.T) {
	m := newModel(t)
	for _, n := range m.members {
		n.roster.Leases.FailureTimeout = events.FailureTimeout(12 * time.Second)
	}
	n := m.members[2]
	for _, pause := range []time.Duration{10 * time.Second, 12 * time.Second} {
		n.stopped = true
		m.run(pause)
		n.stopped = false
		m.run(time.Second)
		if want := pause > 10*time.Second; m.removed(n) != want || n.lease.GoodAt(m.now) == want {
			t.Errorf("after a pause of %s: removed %t, lease good %t", pause, m.removed(n), n.lease.GoodAt(m.now))
		}
	}
}
