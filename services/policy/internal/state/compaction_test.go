package state

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// compact gives the model's state a snapshot of a stream, which keeps only so many removed directories.
func (m *model) compact(stream string, forgotten int, pinned map[events.DirectoryID]bool) *events.StreamSnapshot {
	c := NewCompaction(stream)
	c.forgottenKept = forgotten
	for i, logged := range m.log[stream] {
		if _, ok := logged.(*events.StreamSnapshot); ok {
			c = NewCompaction(stream)
			c.forgottenKept = forgotten
		}
		for seq, fact := range events.Expand(uint64(i+1), logged) {
			data, _ := events.Marshal(fact)
			c.Add(seq, data)
		}
	}
	c.Drop(m.state, pinned, m.now)
	kept, _ := c.Facts()
	snapshot := &events.StreamSnapshot{Stream: stream}
	for _, k := range kept {
		fact, _ := events.Unmarshal(k.Data)
		snapshot.Facts = append(snapshot.Facts, events.SequencedFact{Sequence: k.Sequence, Fact: fact})
	}
	m.compacted = true
	m.publish(stream, snapshot)
	return snapshot
}

// compactAny compacts a stream, and demands that this changes no decision but for a higher epoch or tag.
func (m *model) compactAny(t *rapid.T) {
	decisions := func() (all []Decision) {
		for _, id := range directories() {
			d := Decide(m.state, id, m.now, "op")
			switch f := d.Fact.(type) {
			case nil:
				if m.state.Directories[id] == nil {
					d = Decision{}
				}
			case *events.DirectoryMapped:
				f.Epoch = 0
			case *events.CopyMapped:
				f.Epoch = 0
			case *events.AcquireRequested:
				f.Above = 0
			}
			all = append(all, d)
		}
		return all
	}
	before, forgotten := decisions(), slices.Sorted(maps.Keys(m.state.Forgotten))
	stream := rapid.SampledFrom(events.CompactedStreams()).Draw(t, "stream")
	m.compact(stream, 0, nil)
	if diff := cmp.Diff(before, decisions()); diff != "" {
		t.Fatalf("a snapshot of %s changes decisions:\n%s", stream, diff)
	}
	for _, id := range forgotten {
		if m.state.knows(id) {
			continue
		}
		m.checkUnheld(t, id)
		// Unlike a site, the model will use the id again.
		maps.DeleteFunc(m.holds, func(seat events.SeatID, _ map[Occupant]bool) bool { return seat.Directory == id })
		m.compact(events.StreamNotifications, 0, nil)
	}
}

// The rules of the map, such as one host at a time and rising epochs, hold across snapshots that drop what they may.
func TestAnyHistoryWithSnapshots(t *testing.T) {
	codes := []fault.Code{"", "", "", fault.Internal, fault.Busy, fault.NotFound}
	for range tier.Rounds(2) {
		seeded.Check(t, func(t *rapid.T) {
			m := newModel()
			directory := func(t *rapid.T) events.DirectoryID { return rapid.SampledFrom(directories()[2:]).Draw(t, "directory") }
			t.Repeat(map[string]func(*rapid.T){
				"command": func(t *rapid.T) { m.command(t, directory(t)) },
				"remove": func(t *rapid.T) {
					if d := m.state.Directories[directory(t)]; d != nil {
						m.publish(events.StreamDirectories, &events.DirectoryRemoved{Directory: d.ID, Pool: "p"})
					}
				},
				"start":  func(t *rapid.T) { m.start(rapid.SampledFrom(instances()).Draw(t, "instance")) },
				"silent": func(t *rapid.T) { m.fallSilent(rapid.SampledFrom(instances()).Draw(t, "instance")) },
				"decide": func(t *rapid.T) { m.decide(t, directory(t)) },
				"answer": func(t *rapid.T) {
					if len(m.open) > 0 {
						m.answer(0, rapid.SampledFrom(codes).Draw(t, "code"), true)
					}
				},
				"seat": m.seat, "go on": m.goOn, "compact": m.compactAny,
			})
			m.calmDown(t)
		})
	}
}

func TestAnyClusterHistoryWithSnapshots(t *testing.T) {
	for range tier.Rounds(1) {
		seeded.Check(t, func(t *rapid.T) {
			m := &clusterModel{newModel(), map[events.SeatID]events.Condition{}}
			for _, node := range clusterNodes()[:4] {
				m.both(node, m.start)
			}
			m.command(t, "d1")
			m.publish(events.StreamDirectories, Cluster{Masters: 3}.Fact(m.state.Directories["d1"], m.now))
			m.goOn(t, true)
			actions := m.actions()
			actions["compact"], actions["compact again"] = m.compactAny, m.compactAny
			t.Repeat(actions)
		})
	}
}

// settle carries out every step of a directory. Its masters acknowledge with a tag.
func (m *model) settle(id events.DirectoryID, tag events.Tag) {
	for {
		m.ops++
		d := Decide(m.state, id, m.now, fmt.Sprint(m.ops))
		if d.Fact == nil {
			return
		}
		m.publish(d.Stream, d.Fact)
		switch f := d.Fact.(type) {
		case *events.AcquireRequested:
			m.publish(d.Stream, &events.AcquireAcknowledged{Assignment: f.Assignment, Mark: events.Mark{Position: events.At(tag, 0)}})
		case *events.ReleaseRequested:
			m.publish(d.Stream, &events.ReleaseAcknowledged{Assignment: f.Assignment, Quiesced: true})
		}
	}
}

func (m *model) create(id events.DirectoryID, tag events.Tag) {
	m.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: id, Pool: "p", Path: "/" + string(id)})
	m.settle(id, tag)
}

func (m *model) remove(id events.DirectoryID) {
	m.publish(events.StreamDirectories, &events.DirectoryRemoved{Directory: id, Pool: "p"})
	m.settle(id, 0)
}

// compactAll returns how many facts the snapshots of all streams have.
func (m *model) compactAll() (facts int) {
	for _, stream := range events.CompactedStreams() {
		facts += len(m.compact(stream, 0, nil).Facts)
	}
	return facts
}

var journalOfA = Key{"a", events.ServiceJournal}

func TestSnapshotsFollowWhatExists(t *testing.T) {
	m := newModel()
	m.start(journalOfA)
	m.create("stays", 1)
	var sizes []int
	for round := range 3 {
		for i := range 2 * events.FormerIncarnations {
			m.fallSilent(journalOfA)
			m.start(journalOfA)
			m.settle("stays", 1)
			id := events.DirectoryID(fmt.Sprintf("d%d-%d", round, i))
			m.create(id, 1)
			m.remove(id)
		}
		sizes = append(sizes, m.compactAll())
	}
	s := m.state
	if sizes[0] != sizes[2] || len(s.Forgotten)+len(s.Epochs) > 0 || len(s.Assignments) != 1 || len(s.Assignments["stays"].Owner.Hosts) != 1 {
		t.Errorf("snapshots of %v facts; %d forgotten, %d epochs, assignments %+v", sizes, len(s.Forgotten), len(s.Epochs), s.Assignments)
	}
}

func TestFloorReplacesDroppedDirectories(t *testing.T) {
	m := newModel()
	m.start(journalOfA)
	m.create("old", 77)
	m.start(journalOfA)
	m.settle("old", 77)
	epoch := m.state.Directories["old"].Mapping.epoch()
	m.remove("old")
	m.compactAll()
	m.compactAll()
	m.publish(events.StreamDirectories, &events.DirectoryTracked{Directory: "new", Pool: "p", Path: "/old"})
	m.publish(events.StreamDirectories, &events.PromotionRequested{Directory: "new", Pool: "p"})
	mapped := Decide(m.state, "new", m.now, "op").Fact.(*events.DirectoryMapped)
	m.publish(events.StreamDirectories, mapped)
	acquire := Decide(m.state, "new", m.now, "op").Fact.(*events.AcquireRequested)
	if m.state.knows("old") || mapped.Epoch <= epoch || acquire.Above != 77 {
		t.Errorf("after epoch %d and tag 77: epoch %d, above tag %d", epoch, mapped.Epoch, acquire.Above)
	}
}

func TestRemovedDirectoryStaysWhileItMatters(t *testing.T) {
	m := newModel()
	m.start(journalOfA)
	for id, tag := range map[events.DirectoryID]events.Tag{"done": 1, "pinned": 1, "worn": floorTagMax + 1} {
		m.create(id, tag)
		m.remove(id)
	}
	m.create("away", 1)
	m.fallSilent(journalOfA)
	m.remove("away")
	m.create("latest", 1)
	m.remove("latest")
	demand := func(forgotten int, want ...events.DirectoryID) {
		t.Helper()
		m.compact(events.StreamDirectories, forgotten, map[events.DirectoryID]bool{"pinned": true})
		if got := slices.Sorted(maps.Keys(m.state.Forgotten)); !slices.Equal(got, want) {
			t.Fatalf("%v are left, want %v", got, want)
		}
	}
	demand(1, "away", "latest", "pinned", "worn")
	m.start(journalOfA)
	demand(0, "away", "pinned", "worn")
	m.settle("away", 1) // the node deletes its copy
	demand(0, "pinned", "worn")
}

// A repair of DIRECTORIES takes this from NOTIFICATIONS, whose snapshot has no answered request.
func TestRecordOfRequestsDescribesItsDirectory(t *testing.T) {
	m, source := newModel(), &events.Source{Directory: "replica", Node: "a", Drill: true}
	m.start(journalOfA)
	m.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: "drill", Pool: "p", Path: "/drill", ClonedFrom: source})
	m.settle("drill", 1)
	facts := m.compact(events.StreamNotifications, 0, nil).Facts
	f := facts[len(facts)-1].Fact.(*events.AssignmentsRestated)
	if f.Pool != "p" || f.Path != "/drill" || !cmp.Equal(f.ClonedFrom, source) {
		t.Errorf("%+v", f)
	}
}

func TestRetiredNodeAndExpiredTokenLeave(t *testing.T) {
	m := newModel()
	for _, node := range []string{"a", "b", "c"} {
		m.start(Key{node, events.ServiceJournal})
	}
	m.create("d", 1) // at a
	for _, node := range []string{"a", "b", "c"} {
		m.fallSilent(Key{node, events.ServiceJournal})
	}
	m.publish(events.StreamPools, &events.NodeRetired{Node: "a"})
	m.publish(events.StreamPools, &events.NodeRetired{Node: "b"})
	m.publish(events.StreamPools, &events.PoolCreated{Pool: "p"})
	m.publish(events.StreamPools, &events.TokenCreated{Pool: "p", Token: "old", Expires: m.now})
	m.now += events.Instant(tokenRetention + time.Hour)
	m.publish(events.StreamPools, &events.TokenCreated{Pool: "p", Token: "new", Expires: m.now})
	m.compactAll()
	_, a := m.state.Traits[journalOfA]
	_, c := m.state.Traits[Key{"c", events.ServiceJournal}]
	if tokens := slices.Collect(maps.Keys(m.state.Pools["p"].Tokens)); !a || !c || len(m.state.Traits) != 2 || !slices.Equal(tokens, []string{"new"}) {
		t.Errorf("instances %v, tokens %v", m.state.Traits, tokens)
	}
}

func TestSnapshotKeepsWhatALaterReleaseWrote(t *testing.T) {
	pool, _ := events.Marshal(&events.PoolCreated{Pool: "p", Masters: 3})
	newKind := bytes.Replace(pool, []byte("pool_created"), []byte("pool_renamed"), 1)
	newField := bytes.Replace(pool, []byte("masters"), []byte("mirrors"), 1)
	c := NewCompaction(events.StreamPools)
	for i, data := range [][]byte{newKind, []byte("garbage"), newField, newKind} {
		c.Add(uint64(i+1), data)
	}
	got, err := c.Facts()
	want := []events.KeptFact{{Sequence: 1, Data: newKind}, {Sequence: 3, Data: newField}, {Sequence: 4, Data: newKind}}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v\n%s", err, diff)
	}
}
