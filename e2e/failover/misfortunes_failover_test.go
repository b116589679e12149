//go:build medium || long

package failover_test

import (
	"strconv"

	"tidemark/e2e/harness"
)

func uniqueNumber(n int) string { return strconv.Itoa(n) }

// failOver moves the directory in order, with its writers stopped before or told by the
// demotion. Nothing may be lost that was acknowledged.
func (m *misfortunes) failOver() {
	m.reunite()
	m.mend()
	to := m.follower()
	m.awaitServed(to)
	from := m.Sites[m.primary]
	underWriters := m.random.IntN(2) == 0
	if !underWriters {
		m.stopWriting()
	}
	from.Must("mirror", "demote", misfortuneDir)
	if underWriters {
		m.loseWriters()
	}
	awaitPromoted(m.T, m.Sites[to])
	m.primary = to
	m.load.DemandComplete(m.Sites[to])
}

// awaitServed waits until a follower has a complete copy.
func (m *misfortunes) awaitServed(i int) {
	m.T.Helper()
	s := m.Sites[i]
	harness.Await(m.T, harness.WaitTimeout, s.Name+" has a complete copy", func() error {
		now, err := s.MirrorNow(misfortuneDir)
		if err != nil {
			return err
		}
		return harness.Unless(now.State == "replaying", "it is %s at %v: %s", now.State, now.Position, now.Error)
	})
}

// failOverByForce loses the primary, or the links to it, and promotes a follower by force.
// That one holds a prefix of the history, which goes on there; the old primary keeps all
// that it had acknowledged.
func (m *misfortunes) failOverByForce() {
	m.reunite()
	m.mend()
	to := m.follower()
	for _, i := range m.followers() {
		m.awaitServed(i)
	}
	for _, i := range m.followers() {
		m.AwaitFollowing(m.primary, i, misfortuneDir) // the journal of a copy that was just recreated has nothing older
	}
	old := m.primary
	m.lose(old, to)
	ends := map[int]harness.Position{}
	for _, i := range m.followers() {
		ends[i] = m.Sites[i].Stable(misfortuneDir).Received
	}
	m.promoteByForce(old, to, ends)
	m.write()
	m.writing.AwaitWrites(m.random.Int64N(50))
}

// promoteByForce promotes a follower while the old primary is out of reach, and parts the
// history of what was written. ends are how far the followers' journals reach at least.
func (m *misfortunes) promoteByForce(old, to int, ends map[int]harness.Position) {
	m.T.Helper()
	s := m.Sites[to]
	said := harness.Query[struct {
		Lost struct {
			Entries uint64 `json:"entries"`
			Known   bool   `json:"known"`
		} `json:"lost"`
	}](s, "mirror", "promote", "--force", misfortuneDir).Lost
	seen := m.load.Look(s)
	result := seen.Result()
	if err := result.Prefix(); err != nil {
		m.T.Fatalf("%s, promoted by force: %v", s.Name, err)
	}
	m.T.Logf("%s, promoted by force, lacks %d of %d acknowledged writes; said to be lost: %+v", s.Name, result.Missing, result.Acknowledged, said)
	there := *m.load
	there.Work = m.load.Work.Fork(seen)
	tag, common := s.LastTag(misfortuneDir)
	m.apart[old] = &refused{Load: &there, common: common, entries: result.MissingData, said: said.Entries}
	m.primary, m.snaps = to, nil
	for _, i := range m.followers() {
		if common.Before(ends[i]) || m.awaitBeyond(i, common).Tag < tag { // it has more of the old history than the new primary
			m.apart[i] = &refused{Load: &there, common: common, entries: 1}
			m.count["third site ahead"]++
		}
	}
}

// awaitBeyond returns where a follower's journal ends, once that is after a position: in the history of the new
// primary, or in the old one. An earlier check would miss entries that are still being stored.
func (m *misfortunes) awaitBeyond(i int, common harness.Position) harness.Position {
	m.T.Helper()
	s := m.Sites[i]
	var now harness.MirrorState
	harness.Await(m.T, harness.WaitTimeout, s.Name+" goes on in one of the histories", func() (err error) {
		if now, err = s.MirrorNow(misfortuneDir); err != nil {
			return err
		}
		return harness.Unless(common.Before(now.Received), "it is %s at %v: %s", now.State, now.Received, now.Error)
	})
	return now.Received
}

// lose takes the primary away: it is killed, or cut off and written to for a while. A site
// may have heard less of it than others.
func (m *misfortunes) lose(old, to int) {
	s := m.Sites[old]
	if m.random.IntN(2) == 0 {
		m.Around(to, (*harness.Link).Stall)
		m.writing.AwaitWrites(m.random.Int64N(60))
	}
	switch m.random.IntN(3) {
	case 0:
		s.Kill()
		m.loseWriters()
		m.Around(old, (*harness.Link).Cut)
	case 1:
		m.Around(old, (*harness.Link).Cut)
		m.writing.AwaitWrites(m.random.Int64N(60))
		m.stopWriting()
	default:
		m.Around(old, (*harness.Link).Stall)
		m.writing.AwaitWrites(m.random.Int64N(60))
		m.stopWriting()
	}
	// Data that waits in a stalled link can still arrive when the link breaks. That happens before any site is promoted.
	m.Around(old, (*harness.Link).Cut)
	for ends, wire := range m.Wires {
		if ends[0] != old && ends[1] != old {
			wire.Heal()
		}
	}
}
