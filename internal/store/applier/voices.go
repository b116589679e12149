package applier

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
)

const (
	// reporterGrace is how long the log is retained for a copy after its last report, once another connection reports in
	// the same client's name. A following copy reports every few seconds while it advances. A connection that starts
	// before the client's commit position is not a restarted process, and gets laggingReporterGrace.
	voiceKept       = 10 * time.Second
	voiceBehindKept = time.Minute
	// A connection is forgotten once it has been silent for reporterTimeout, during which the others sent
	// reporterMissedMax reports.
	voiceSilence = 10 * time.Minute
	voiceMissed  = 10
	// reporterReturns is how often each of two connections must report again after another one before they count as two
	// copies. Reports in flight when a link broke may arrive late, so a new connection may report between two dead ones,
	// and return twice.
	voiceReturns = 3
	voicesMax    = 16
)

// reporter is a connection that reports positions in a client's name.
type voice struct {
	connection string
	mark       events.Mark // of its last report
	heard      time.Time   // time of that report
	kept       time.Duration
	returns    int // how often it has reported again after another connection
	missed     int // reports of other connections since its last
}

// reporters are the connections that report in a client's name, the most recent last. A process that restarts or
// reconnects is a new reporter, and the old one falls silent. If both continue, the client's data folder was copied and
// both copies run.
type voices []voice

// withReport returns the reporters after another report.
func (v voices) said(connection string, mark events.Mark, now time.Time) voices {
	s := voice{connection: connection, kept: voiceKept}
	if last := len(v) - 1; last >= 0 && mark.Position < v[last].mark.Position {
		s.kept = voiceBehindKept
	}
	rest := make(voices, 0, len(v)+1)
	for i, other := range v {
		switch {
		case other.connection == connection:
			s = other
			if i < len(v)-1 {
				s.returns++
			}
			continue
		case other.missed >= voiceMissed && now.Sub(other.heard) >= voiceSilence:
			continue
		}
		other.missed++
		rest = append(rest, other)
	}
	s.mark, s.heard, s.missed = mark, now, 0
	return append(rest[max(0, len(rest)+1-voicesMax):], s)
}

// duplicated reports whether two copies are reporting.
func (v voices) twice() bool {
	returning := 0
	for _, s := range v {
		if s.returns >= voiceReturns {
			returning++
		}
	}
	return returning > 1
}

// marks returns the marks of the reporters that may still be running, lowest first.
func (v voices) marks(now time.Time) []events.Mark {
	var marks []events.Mark
	twice := v.twice()
	for i, s := range v {
		if i == len(v)-1 || now.Sub(s.heard) < s.kept || twice && s.returns > 0 {
			marks = append(marks, s.mark)
		}
	}
	slices.SortFunc(marks, func(a, b events.Mark) int { return cmp.Compare(a.Position, b.Position) })
	return marks
}

// duplicateSuffix ends the client name that represents the lagging one of two copies with the same name. No real client
// can have such a name.
const secondMark = "@2"

// DuplicateName returns the name under which a client's second copy is tracked.
func SecondOf(client string) string { return client + secondMark }

// OriginalName reverses [DuplicateName]. It returns false for any other name.
func FirstOf(client string) (string, bool) { return strings.CutSuffix(client, secondMark) }

// Duplicates describes a client in whose name more than one copy may report.
type Twins struct {
	// Confirmed is set once it is certain that two copies report.
	Twice bool
	// Least and Most are the lowest and the highest mark that those copies have committed.
	Least, Most events.Mark
}

// RecordReport records that a connection reports a client's committed mark. From then on nothing is trimmed that this
// copy, or another with the client's name, may need. Reports without a connection are ignored.
func (p *Positions) Said(id events.DirectoryID, name, connection string, mark events.Mark) Twins {
	if connection == "" {
		return Twins{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	c := p.client(id, name)
	c.voices = c.voices.said(connection, mark, now)
	marks := c.voices.marks(now)
	return Twins{c.voices.twice(), marks[0], marks[len(marks)-1]}
}

// unpublishedNeed returns the position that a possible second copy of a client may need. The stream does not have it
// until the duplicate is confirmed and published. mu is held.
func (p *Positions) unsaid(id events.DirectoryID, name string, now time.Time) events.Position {
	c := p.of[id][name]
	second := p.of[id][SecondOf(name)]
	if len(c.voices) < 2 || c.voices.twice() && second != nil && second.seq > 0 && second.fact.State != events.ClientRemoved {
		return Everything
	}
	return c.voices.marks(now)[0].Position
}

// Duplicated reports whether two copies report in a client's name.
func (p *Positions) Twice(id events.DirectoryID, name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.of[id][name]
	return c != nil && c.voices.twice()
}
