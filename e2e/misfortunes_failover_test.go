package e2e_test

import "strconv"

func uniqueNumber(n int) string { return strconv.Itoa(n) }

// failOver moves the directory in order, with its writers stopped before or told by the
// demotion. Nothing may be lost that was acknowledged.
func (m *misfortunes) failOver() {
	m.reunite()
	m.mend()
	to := m.follower()
	m.awaitServed(to)
	from := m.sites[m.primary]
	underWriters := m.random.IntN(2) == 0
	if !underWriters {
		m.stopWriting()
	}
	from.must("mirror", "demote", misfortuneDir)
	if underWriters {
		m.loseWriters()
	}
	awaitPromoted(m.t, m.sites[to])
	m.primary = to
	m.load.demandComplete(m.sites[to])
}

// awaitServed waits until a follower has a complete copy.
func (m *misfortunes) awaitServed(i int) {
	m.t.Helper()
	s := m.sites[i]
	await(m.t, waitTimeout, s.name+" has a complete copy", func() error {
		now, err := s.mirrorNow(misfortuneDir)
		if err != nil {
			return err
		}
		return unless(now.State == "replaying", "it is %s at %v: %s", now.State, now.Position, now.Error)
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
		m.awaitFollowing(m.primary, i, misfortuneDir) // the journal of a copy that was just recreated has nothing older
	}
	old := m.primary
	m.lose(old, to)
	ends := map[int]position{}
	for _, i := range m.followers() {
		ends[i] = m.sites[i].stable(misfortuneDir).Received
	}
	m.promoteByForce(old, to, ends)
	m.write()
	m.writing.awaitWrites(m.random.Int64N(50))
}

// promoteByForce promotes a follower while the old primary is out of reach, and parts the
// history of what was written. ends are how far the followers' journals reach at least.
func (m *misfortunes) promoteByForce(old, to int, ends map[int]position) {
	m.t.Helper()
	s := m.sites[to]
	said := query[struct {
		Lost struct {
			Entries uint64 `json:"entries"`
			Known   bool   `json:"known"`
		} `json:"lost"`
	}](s, "mirror", "promote", "--force", misfortuneDir).Lost
	seen := m.load.look(s)
	result := seen.Result()
	if err := result.Prefix(); err != nil {
		m.t.Fatalf("%s, promoted by force: %v", s.name, err)
	}
	m.t.Logf("%s, promoted by force, lacks %d of %d acknowledged writes; said to be lost: %+v", s.name, result.Missing, result.Acknowledged, said)
	there := *m.load
	there.work = m.load.work.Fork(seen)
	tag, common := s.lastTag(misfortuneDir)
	m.apart[old] = &refused{load: &there, common: common, entries: result.MissingData, said: said.Entries}
	m.primary, m.snaps = to, nil
	for _, i := range m.followers() {
		if common.before(ends[i]) || m.awaitBeyond(i, common).Tag < tag { // it has more of the old history than the new primary
			m.apart[i] = &refused{load: &there, common: common, entries: 1}
			m.count["third site ahead"]++
		}
	}
}

// awaitBeyond returns where a follower's journal ends, once that is after a position: in the history of the new
// primary, or in the old one. An earlier check would miss entries that are still being stored.
func (m *misfortunes) awaitBeyond(i int, common position) position {
	m.t.Helper()
	s := m.sites[i]
	var now mirrorState
	await(m.t, waitTimeout, s.name+" goes on in one of the histories", func() (err error) {
		if now, err = s.mirrorNow(misfortuneDir); err != nil {
			return err
		}
		return unless(common.before(now.Received), "it is %s at %v: %s", now.State, now.Received, now.Error)
	})
	return now.Received
}

// lose takes the primary away: it is killed, or cut off and written to for a while. A site
// may have heard less of it than others.
func (m *misfortunes) lose(old, to int) {
	s := m.sites[old]
	if m.random.IntN(2) == 0 {
		m.around(to, (*link).Stall)
		m.writing.awaitWrites(m.random.Int64N(60))
	}
	switch m.random.IntN(3) {
	case 0:
		s.kill()
		m.loseWriters()
		m.around(old, (*link).Cut)
	case 1:
		m.around(old, (*link).Cut)
		m.writing.awaitWrites(m.random.Int64N(60))
		m.stopWriting()
	default:
		m.around(old, (*link).Stall)
		m.writing.awaitWrites(m.random.Int64N(60))
		m.stopWriting()
	}
	// Data that waits in a stalled link can still arrive when the link breaks. That happens before any site is promoted.
	m.around(old, (*link).Cut)
	for ends, wire := range m.wires {
		if ends[0] != old && ends[1] != old {
			wire.Heal()
		}
	}
}
